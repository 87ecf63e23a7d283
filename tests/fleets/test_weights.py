"""The files of versions on their way to real agents."""

import fcntl
import hashlib
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from harness import Cluster, eventually, tools
from harness.weights import NAME, Hub, deploy, fetched, house, serving, size, until_serving, write_random


def scale(cluster: Cluster, version: str, *options: object) -> None:
    cluster.run("deployment", "apply", "--model", "m", "--version", version, "--regions", "us-east", "--min", 1, "--max", 1, *options, "--yes")


@pytest.mark.short
def test_uploaded_weights_reach_replicas_and_wrong_ones_never_serve(cluster: Cluster) -> None:
    hosts = [cluster.agent("n1"), cluster.agent("n2")]
    first = cluster.json("model", "add", "m", directory := house(cluster, "first"), "--name", "v1")
    assert "nothing to do" in cluster.attempt("model", "add", "m", directory).stderr
    shutil.rmtree(directory)
    deploy(cluster, first)
    until_serving(hosts, first)
    assert fetched(*hosts) == {"upload": size(first), "peer": size(first)}, fetched(*hosts)
    assert "uploaded files of model/m" in cluster.run("audit", "list")

    # The voter's copy of the one new file is damaged.
    second = cluster.json("model", "add", "m", directory := house(cluster, "second"), "--name", "v2")
    config = second["files"]["config.json"]
    [copy] = cluster.hosts["c1"].root.glob(f"**/uploads/files/{config['digest'][7:]}/data")
    copy.chmod(0o600)
    copy.write_bytes(b" " * config["bytes"])
    directory.rename(directory := cluster.directory / "moved")
    deploy(cluster, second)
    cluster.until_said("failed: cannot fetch config.json", "status")
    assert serving(*hosts) == [first["version"]] * 2 and cluster.ask(body={"max_tokens": 3}).is_done
    cluster.run("model", "add", "m", directory)
    until_serving(hosts, second)


def test_uploaded_weights_outlive_a_voter_and_go_with_their_version(cluster: Cluster) -> None:
    cluster.add_two_voters()
    write_random(file := cluster.directory / "a.gguf", 20)
    version = cluster.json("model", "add", "m", file, "--engine", "llama.cpp", "--name", "v1")
    copies = lambda: sorted(cluster.directory.glob("c*/**/uploads/files/*/data"))
    first, second = [copy.relative_to(cluster.directory).parts[0] for copy in copies()]
    host = cluster.agent("n1")
    cluster.hosts[first].kill("control-plane")
    cluster.run("model", "prefetch", "m", "v1", "--regions", "us-east", "--wait")
    assert fetched(host) == {"upload": size(version)}
    eventually("a sweep has seen the version", lambda: copies()[1].parent.stat().st_mtime < time.time() - 11)
    cluster.run("apply", "-f", cluster.file({"version": []}), "--prune", "--yes")
    eventually(f"{second} removes the file", lambda: len(copies()) == 1)


def test_weights_for_llama_cpp_by_release(cluster: Cluster) -> None:
    host = cluster.agent("n1", engine="llama.cpp")
    host.kill()
    file = host.config("region-agent")
    file.write_text(file.read_text().replace('\n"llama.cpp" = ', '\n"llama.cpp" = ["false"]\n"llama.cpp@b9222" = '))
    host.start("region-agent")
    (directory := cluster.directory / "ggufs").mkdir()
    for name in "Q4.gguf", "F32.gguf":
        shutil.copy(tools.gguf(), directory / name)
    add = ["model", "add", "m", "--engine", "llama.cpp@b9222"]
    assert "several quantisations" in cluster.attempt(*add, directory).stderr
    cluster.run(*add, directory, "--include", "F32*", "--name", "v1")
    shutil.rmtree(directory)
    scale(cluster, cluster.run(*add, "--from", "v1", "--name", "v2", "--", "--threads", "1").strip())
    cluster.until(serving=1)
    assert cluster.ask(body={"max_tokens": 3}).is_done

    # An upgraded agent adopts the engine.
    [before], old = host.servers().values(), host.processes["region-agent"]
    host.start("region-agent")
    old.child.wait(60)
    assert [one["pid"] for one in host.servers().values()] == [before["pid"]] and cluster.ask(body={"max_tokens": 3}).is_done


def test_weights_continue_after_sigkill_without_the_control_plane(new_cluster: Cluster, directory: Path) -> None:
    write_random(directory / "hub/a.gguf", 200)
    source = new_cluster.enter_context(Hub(directory / "hub"))
    new_cluster.export(source.env)
    cluster = new_cluster.start()
    host, source.holds_at = cluster.agent("n1"), 128 << 20
    cluster.run("model", "add", "m", NAME, "--engine", "llama.cpp", "--name", "v1")
    assert not source.sends, "the hub knows the digest"
    cluster.run("model", "prefetch", "m", "v1", "--regions", "us-east")
    cluster.until_said("fetching: 67 % of 200 MB", "status")
    eventually("two parts are safe", lambda: [done.read_text() for done in host.root.glob("**/done")] == [str(128 << 20)])
    eventually("its intent is saved", lambda: any(b"a.gguf" in file.read_bytes() for file in host.root.glob("**/deployments/*")))
    cluster.hosts["c1"].kill()
    host.kill()
    source.release.set()
    host.start("region-agent")
    eventually("it has the file", lambda: list(host.root.glob("**/versions/*/a.gguf")))
    assert fetched(host) == {"hub": 200_000_000 - (128 << 20)}, fetched(host)


def test_a_group_starts_when_all_have_the_weights(cluster: Cluster) -> None:
    write_random(cluster.directory / "model/model.safetensors", 1)
    hosts = [cluster.agent("n1"), cluster.agent("n2")]
    version = cluster.json("model", "add", "m", cluster.directory / "model", "--engine", "vllm")
    digest = version["files"]["model.safetensors"]["digest"][7:]
    chosen, other = sorted(hosts, key=lambda host: hashlib.sha256(bytes.fromhex(digest) + host.name.encode()).digest())
    # As if another transfer of the file were running there.
    directory = other.root / "var/lib/rhumb/region-agent/data/weights/files" / digest
    directory.mkdir(parents=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        scale(cluster, version["version"], "--nodes", 2)
        eventually("one has the file", lambda: list(chosen.root.glob("**/weights/versions/*")))
        cluster.until_said("fetching: 0 % of 1 MB", "status")
        assert not chosen.servers()
    cluster.until(serving=1)
    assert cluster.ask().is_done


def test_weights_fill_no_disk(cluster: Cluster) -> None:
    """Needs root."""
    def mount(directory: Path, megabytes: int) -> None:
        directory.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", directory], check=True)
        cluster.callback(subprocess.run, ["umount", "--lazy", directory], check=True)

    mount(cluster.hosts["c1"].root / "var/lib/rhumb/control-plane/data/uploads", 40)
    mount(small := cluster.directory / "small", 30)
    (small / "other").write_bytes(bytes(15_000_000))
    host = cluster.join("n1", "us-east", "region-agent")
    host.configure("region-agent", weights=small)
    host.start("region-agent")
    for name, megabytes in ("a.gguf", 20), ("b.gguf", 19):
        write_random(cluster.directory / name, megabytes)
    cluster.run("model", "add", "m", cluster.directory / "a.gguf", "--engine", "llama.cpp", "--name", "v1")
    refused = cluster.attempt("model", "add", "m", cluster.directory / "b.gguf", "--engine", "llama.cpp")
    assert refused.returncode == 1 and "is full" in refused.stderr, refused.stderr
    refused = cluster.attempt("model", "prefetch", "m", "v1", "--regions", "us-east", "--wait")
    assert refused.returncode == 1 and "is full" in refused.stderr, refused.stderr
    print(refused.stderr)
    (small / "other").unlink()
    eventually("it has the file", lambda: [one["state"] for one in cluster.status()["fetches"]] == ["ready"])
