"""The files of versions on their way to real agents."""

import fcntl
import hashlib
import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import engines
import hub
import peers
from cluster import Cluster, Host


def fetched(*hosts: Host) -> dict[str, int]:
    """Bytes by source, of all these hosts together."""
    total = {}
    for host in hosts:
        metrics = peers.get(f"{host.address}:9102", "/metrics")[1]
        for source, count in re.findall(r'(?m)^rhumb_agent_fetched_bytes_total\{source="(\w+)"\} ([1-9]\d*)', metrics):
            total[source] = total.get(source, 0) + int(count)
    return total


def size(version: dict) -> int:
    return sum(file["bytes"] for file in version["files"].values())


def serving(*hosts: Host) -> list[str]:
    """The versions of their replicas."""
    pages = [peers.get(f"{host.address}:9102", "/replicas")[1] or '{"replicas": []}' for host in hosts]
    return [one["version"] for page in pages for one in json.loads(page)["replicas"] if one["state"] == "serving"]


def house(cluster: Cluster, name: str) -> Path:
    """A copy of the built-in model that is a version of its own."""
    directory = Path(shutil.copytree(engines.MODEL / "house", cluster.folder / name))
    (directory / "manifest.json").unlink(missing_ok=True)
    (directory / "config.json").write_text(json.dumps(json.loads((directory / "config.json").read_text()) | {"note": name}))
    return directory


def deploy(cluster: Cluster, version: dict) -> None:
    (file := cluster.folder / "m.toml").write_text(
        f'[[deployment]]\nmodel = "m"\nversion = "{version["version"]}"\nplacements = [{{region = "us-east", replicas_per_node = 1}}]\n')
    cluster.run("apply", "-f", file, "--yes")


def scale(cluster: Cluster, version: str, *options: object) -> None:
    cluster.run("deployment", "apply", "--model", "m", "--version", version, "--regions", "us-east", "--min", 1, "--max", 1, *options, "--yes")


def uploaded_weights_reach_replicas_and_wrong_ones_never_serve(cluster: Cluster) -> None:
    cluster.start()
    hosts = [cluster.agent("n1"), cluster.agent("n2")]
    first = cluster.json("model", "add", "m", directory := house(cluster, "first"), "--name", "v1")
    assert "nothing to do" in cluster.attempt("model", "add", "m", directory).stderr
    shutil.rmtree(directory)
    deploy(cluster, first)
    peers.eventually("both serve", lambda: serving(*hosts) == [first["version"]] * 2)
    assert fetched(*hosts) == {"upload": size(first), "peer": size(first)}, fetched(*hosts)
    assert "uploaded files of model/m" in cluster.run("audit", "list")

    # The voter's copy of the one new file is damaged.
    second = cluster.json("model", "add", "m", directory := house(cluster, "second"), "--name", "v2")
    config = second["files"]["config.json"]
    [copy] = cluster.hosts["c1"].root.glob(f"**/uploads/files/{config['digest'][7:]}/data")
    copy.chmod(0o600)
    copy.write_bytes(b" " * config["bytes"])
    directory.rename(directory := cluster.folder / "moved")
    deploy(cluster, second)
    cluster.until_said("failed: cannot fetch config.json", "status")
    assert serving(*hosts) == [first["version"]] * 2 and cluster.ask(body={"max_tokens": 3}).is_done
    cluster.run("model", "add", "m", directory)
    peers.eventually("both serve the new one", lambda: serving(*hosts) == [second["version"]] * 2)


def uploaded_weights_outlive_a_voter_and_go_with_their_version(cluster: Cluster) -> None:
    cluster.start()
    cluster.add_two_voters()
    hub.write_random(file := cluster.folder / "a.gguf", 20)
    version = cluster.json("model", "add", "m", file, "--engine", "llama.cpp", "--name", "v1")
    copies = lambda: sorted(cluster.folder.glob("c*/**/uploads/files/*/data"))
    first, second = [copy.relative_to(cluster.folder).parts[0] for copy in copies()]
    host = cluster.agent("n1")
    cluster.hosts[first].kill("control-plane")
    cluster.run("model", "prefetch", "m", "v1", "--regions", "us-east", "--wait")
    assert fetched(host) == {"upload": size(version)}
    (file := cluster.folder / "none.toml").write_text("version = []\n")
    peers.eventually("a sweep has seen the version", lambda: copies()[1].parent.stat().st_mtime < time.time() - 11)
    cluster.run("apply", "-f", file, "--prune", "--yes")
    peers.eventually(f"{second} removes the file", lambda: len(copies()) == 1)


def weights_for_llama_cpp_by_release(cluster: Cluster) -> None:
    cluster.start()
    host = cluster.agent("n1", engine="llama.cpp")
    host.kill()
    file = host.root / "etc/rhumb/region-agent.toml"
    file.write_text(file.read_text().replace('\n"llama.cpp" = ', '\n"llama.cpp" = ["false"]\n"llama.cpp@b9222" = '))
    host.start("region-agent")
    (directory := cluster.folder / "ggufs").mkdir()
    for name in "Q4.gguf", "F32.gguf":
        shutil.copy(engines.gguf(), directory / name)
    add = ["model", "add", "m", "--engine", "llama.cpp@b9222"]
    assert "several quantisations" in cluster.attempt(*add, directory).stderr
    cluster.run(*add, directory, "--include", "F32*", "--name", "v1")
    shutil.rmtree(directory)
    scale(cluster, cluster.run(*add, "--from", "v1", "--name", "v2", "--", "--threads", "1").strip())
    cluster.until(serving=1)
    assert cluster.ask(body={"max_tokens": 3}).is_done

    # An upgraded agent adopts the engine.
    [before], old = host.servers().values(), host.processes["region-agent"]
    cluster.callback(old.end)
    host.start("region-agent")
    old.child.wait(60)
    assert [one["pid"] for one in host.servers().values()] == [before["pid"]] and cluster.ask(body={"max_tokens": 3}).is_done


def weights_continue_after_sigkill_without_the_control_plane(cluster: Cluster) -> None:
    hub.write_random(cluster.folder / "hub/a.gguf", 200)
    source = cluster.enter_context(hub.Hub(cluster.folder / "hub"))
    os.environ.update(source.env)
    cluster.start()
    host, source.holds_at = cluster.agent("n1"), 128 << 20
    cluster.run("model", "add", "m", hub.NAME, "--engine", "llama.cpp", "--name", "v1")
    assert not source.sends, "the hub knows the digest"
    cluster.run("model", "prefetch", "m", "v1", "--regions", "us-east")
    cluster.until_said("fetching: 67 % of 200 MB", "status")
    peers.eventually("two parts are safe", lambda: [done.read_text() for done in host.root.glob("**/done")] == [str(128 << 20)])
    peers.eventually("its intent is saved", lambda: any(b"a.gguf" in file.read_bytes() for file in host.root.glob("**/deployments/*")))
    cluster.hosts["c1"].kill()
    host.kill()
    source.release.set()
    host.start("region-agent")
    peers.eventually("it has the file", lambda: list(host.root.glob("**/versions/*/a.gguf")))
    assert fetched(host) == {"hub": 200_000_000 - (128 << 20)}, fetched(host)


def a_group_starts_when_all_have_the_weights(cluster: Cluster) -> None:
    hub.write_random(cluster.folder / "model/model.safetensors", 1)
    cluster.start()
    hosts = [cluster.agent("n1"), cluster.agent("n2")]
    version = cluster.json("model", "add", "m", cluster.folder / "model", "--engine", "vllm")
    digest = version["files"]["model.safetensors"]["digest"][7:]
    chosen, other = sorted(hosts, key=lambda host: hashlib.sha256(bytes.fromhex(digest) + host.name.encode()).digest())
    # As if another transfer of the file were running there.
    directory = other.root / "var/lib/rhumb/region-agent/data/weights/files" / digest
    directory.mkdir(parents=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        scale(cluster, version["version"], "--nodes", 2)
        peers.eventually("one has the file", lambda: list(chosen.root.glob("**/weights/versions/*")))
        cluster.until_said("fetching: 0 % of 1 MB", "status")
        assert not chosen.servers()
    cluster.until(serving=1)
    assert cluster.ask().is_done


def weights_fill_no_disk(cluster: Cluster) -> None:
    """Needs root."""
    def mount(directory: Path, megabytes: int) -> None:
        directory.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", directory], check=True)
        cluster.callback(subprocess.run, ["umount", "--lazy", directory], check=True)

    cluster.start()
    mount(cluster.hosts["c1"].root / "var/lib/rhumb/control-plane/data/uploads", 40)
    mount(small := cluster.folder / "small", 30)
    (small / "other").write_bytes(bytes(15_000_000))
    host = cluster.join("n1", "us-east", "region-agent")
    host.configure("region-agent", weights=small)
    host.start("region-agent")
    for name, megabytes in ("a.gguf", 20), ("b.gguf", 19):
        hub.write_random(cluster.folder / name, megabytes)
    cluster.run("model", "add", "m", cluster.folder / "a.gguf", "--engine", "llama.cpp", "--name", "v1")
    refused = cluster.attempt("model", "add", "m", cluster.folder / "b.gguf", "--engine", "llama.cpp")
    assert refused.returncode == 1 and "is full" in refused.stderr, refused.stderr
    refused = cluster.attempt("model", "prefetch", "m", "v1", "--regions", "us-east", "--wait")
    assert refused.returncode == 1 and "is full" in refused.stderr, refused.stderr
    print("   ", refused.stderr.replace("\n", "\n    ").rstrip())
    (small / "other").unlink()
    peers.eventually("it has the file", lambda: [one["state"] for one in cluster.status()["fetches"]] == ["ready"])


CASES = [
    uploaded_weights_reach_replicas_and_wrong_ones_never_serve, uploaded_weights_outlive_a_voter_and_go_with_their_version,
    weights_for_llama_cpp_by_release, weights_continue_after_sigkill_without_the_control_plane,
    a_group_starts_when_all_have_the_weights, weights_fill_no_disk,
]
