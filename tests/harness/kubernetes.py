"""A real Kubernetes with one node, whose pods run programs of the host. It needs root.

    @pytest.mark.isolated(needs=[kubernetes.install])
    def test_a_pod():
        with kubernetes.Cluster() as cluster:
            cluster.deployment("web", ["/busybox", "httpd", "-f", "-p", "8000"], replicas=1)

It has Services and DNS only on request, enforces no NetworkPolicy, and has no cgroups, so limits are not enforced either.
It changes no kernel setting of the host.
"""

import hashlib
import io
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterable
from pathlib import Path

import cache

from .tools import ROOT
from .waiting import eventually
from .web import Json

CONDA = {"kubernetes-server": "1.34.3", "kubernetes-client": "1.34.3", "etcd": "3.4.16", "coredns": "1.8.4"}
# Unpacked, since installing them would start services.
DEBIAN = ["containerd", "runc", "containernetworking-plugins", "busybox-static"]
NODE = "10.244.0.1"
ISSUER = f"https://{NODE}:6443"
SERVICES = "10.96.0.0/24"
IMAGE = "rhumb.test/host:1"
ISOLATED = "RHUMB_TEST_ISOLATED"
# When this command dies, even by SIGKILL, so does every process that it has started.
UNSHARE = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
# The kubelet would set these for the whole host. It finds them set in plain files instead.
KERNEL_SETTINGS = {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
                   "kernel/keys/root_maxkeys": 1000000, "kernel/keys/root_maxbytes": 25000000}


def install() -> list[Path]:
    """The directories with the programs; the last has the CNI plugins."""
    conda = [cache.conda(name, f"{name}={version}") / "bin" for name, version in CONDA.items()]
    debian = cache.debian("containerd", DEBIAN)
    return [*conda, *(debian / path for path in ["bin", "usr/bin", "usr/sbin", "usr/lib/cni"])]


def isolated(command: Iterable[object]) -> list[str]:
    """The command in its own network, mount and PID namespaces. That network has only loopback, so install all tools first."""
    # The shell stays as process 1, to reap orphans. What the cluster writes is in /run, and goes with the namespace.
    init = f'ip link set lo up && mount -t tmpfs tmpfs /run && {ISOLATED}=1 "$@"; exit $?'
    return [*UNSHARE, "--net", "sh", "-c", init, "sh", *map(str, command)]


def isolate() -> None:
    """For a script outside pytest: starts it again in such namespaces, unless it already runs there."""
    if ISOLATED not in os.environ:
        install()
        sys.stdout.flush()
        os.execvp(UNSHARE[0], isolated([sys.executable, *sys.orig_argv[1:]]))


class Cluster:
    """A context manager; one at a time. `admin` and `kubeconfig` are the paths of kubeconfigs for the namespace `default`.
    The second has only the rights of packaging/kubernetes/rbac.yaml."""

    def __init__(self, images: Iterable[Path] = (), has_services: bool = False) -> None:
        """`images` are archives, for pods with `imagePullPolicy: Never`. Services need `nft`, and take more CPU time."""
        self.options = [*map(str, images), *["--services"] * has_services]

    def __enter__(self) -> "Cluster":
        assert ISOLATED in os.environ, "it needs the marker `isolated`, or a call of `isolate`"
        self.env = os.environ | {"PATH": os.pathsep.join([*map(str, install()), os.environ["PATH"]])}
        self.directory = Path(tempfile.mkdtemp(dir="/run"))
        token = secrets.token_hex()
        (self.directory / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        self.admin = self.write_kubeconfig("admin", token)
        shell(f"ip link add cni0 address 02:00:00:00:00:01 type bridge; ip address add {NODE}/24 dev cni0; ip link set cni0 up")
        shell(f"ip route add {SERVICES} dev cni0")
        self.node = subprocess.Popen([*UNSHARE, sys.executable, "-B", "-m", __name__, *self.options], cwd=self.directory,
                                     env=self.env | {"PYTHONPATH": f"{ROOT}/tests:{ROOT}/scripts"})
        try:
            eventually("the node is ready", self.is_ready, 300)
            self.kubectl("apply", "-f", ROOT / "packaging/kubernetes/rbac.yaml")
            self.kubeconfig = self.kubeconfig_of("rhumb-scaler")
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def __exit__(self, error: type | None, *_: object) -> None:
        # `unshare` returns only after all processes in the namespace have ended.
        if self.node.poll() is None:
            for child in Path(f"/proc/{self.node.pid}/task/{self.node.pid}/children").read_text().split():
                os.kill(int(child), signal.SIGTERM)
        self.node.wait()
        shell("ip link delete cni0")
        for log in self.directory.glob("*.log") if error else []:
            print(f"--- {log.name}", *(line[:300] for line in log.read_text().splitlines()[-5:]), sep="\n", file=sys.stderr)
        shutil.rmtree(self.directory)

    def is_ready(self) -> bool:
        assert self.node.poll() is None, "the node has stopped"
        if not (self.directory / "started").exists():
            return False
        try:
            nodes = self.get("nodes")["items"]
            return bool(nodes and not nodes[0]["spec"].get("taints") and self.get("serviceaccount", "default"))
        except RuntimeError:
            return False

    def write_kubeconfig(self, name: str, token: str) -> Path:
        cluster = {"server": f"https://{NODE}:6443", "certificate-authority": str(self.directory / "certs/apiserver.crt")}
        return write(self.directory / f"{name}.kubeconfig", {
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}], "users": [{"name": name, "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": name}}]})

    def kubeconfig_of(self, service_account: str) -> Path:
        token = self.kubectl("create", "token", service_account, "--duration", "24h")
        return self.write_kubeconfig(service_account, token.strip())

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        """As the administrator."""
        command = ["kubectl", "--kubeconfig", self.admin, "--cache-dir", self.directory / "cache", *arguments]
        done = subprocess.run(list(map(str, command)), input=stdin, env=self.env, capture_output=True, text=True, timeout=120)
        if done.returncode:
            raise RuntimeError(f"kubectl {' '.join(map(str, arguments))}: {done.stderr}")
        return done.stdout

    def get(self, *arguments: object) -> Json:
        return dict(json.loads(self.kubectl("get", *arguments, "--output", "json")))

    def apply(self, manifest: Json) -> None:
        self.kubectl("apply", "-f", "-", stdin=json.dumps(manifest))

    def deployment(self, name: str, command: list[object], mounts: Iterable[Path] = (), replicas: int = 0, **container: object) -> None:
        """Creates a Deployment of such pods as `pod_spec` describes, with the label `app=NAME`."""
        labels = {"app": name}
        template = {"metadata": {"labels": labels}, "spec": pod_spec(command, mounts, **container)}
        self.apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
                    "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}})

    def pods(self, name: str) -> dict[str, Json]:
        """The pods of a Deployment that are not terminating, by name."""
        pods = self.get("pods", "--selector", f"app={name}")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods if "deletionTimestamp" not in pod["metadata"]}


def pod_spec(command: list[object], mounts: Iterable[Path] = (), **container: object) -> Json:
    """A pod that sees /busybox, and the host's /usr and `mounts` read-only. It is killed a second after SIGTERM.

    `container` adds fields such as `readinessProbe`.
    """
    paths = {f"host-{number}": str(path) for number, path in enumerate(["/usr", *mounts])}
    return {"terminationGracePeriodSeconds": 1, "automountServiceAccountToken": False,
            "volumes": [{"name": name, "hostPath": {"path": path}} for name, path in paths.items()],
            "containers": [{"name": "engine", "image": IMAGE, "imagePullPolicy": "Never", "command": list(map(str, command)),
                            "volumeMounts": [{"name": name, "mountPath": path, "readOnly": True} for name, path in paths.items()],
                            **container}]}


def run_node(images: list[str], has_services: bool) -> None:
    """Process 1 of the cluster's own namespaces, in its directory. Everything ends with it."""
    assert os.getpid() == 1, "only Cluster starts this"
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    here = Path.cwd()
    protect_host()
    configure(here, has_services)

    def start(command: str) -> int:
        with open(f"{command.split()[0]}.log", "w") as log:
            return subprocess.Popen(command.split(), stdin=subprocess.DEVNULL, stdout=log, stderr=log).pid

    def succeeds(command: str) -> bool:
        return subprocess.run(command.split(), capture_output=True).returncode == 0

    etcd, admin = f"http://{NODE}:2379", "--kubeconfig admin.kubeconfig"
    shell("openssl genrsa -out accounts.key 2048 2>/dev/null")
    servers = [
        start(f"etcd --data-dir etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls http://{NODE}:2380"),
        start(f"""kube-apiserver --etcd-servers {etcd} --cert-dir certs --bind-address {NODE} --advertise-address {NODE}
              --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range {SERVICES}
              --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
              --service-account-issuer {ISSUER} --kubelet-preferred-address-types InternalIP"""),
        start("containerd --config containerd.toml"),
    ]
    for image in ["image.tar", *images]:
        eventually(f"{image} is imported", lambda: succeeds(f"ctr -n k8s.io images import {image}"))
    eventually("the API server is ready", lambda: succeeds(f"kubectl {admin} --cache-dir cache get --raw /readyz"), 240)
    servers += [
        start(f"""kube-controller-manager {admin} --secure-port 0 --leader-elect=false --flex-volume-plugin-dir flex
              --service-account-private-key-file accounts.key --root-ca-file certs/apiserver.crt"""),
        start(f"kube-scheduler {admin} --secure-port 0 --leader-elect=false"),
        start(f"kubelet {admin} --config kubelet.json --node-ip {NODE} --hostname-override node"),
    ]
    if has_services:
        servers += [
            start(f"""kube-proxy {admin} --proxy-mode nftables --hostname-override node --oom-score-adj 0 --conntrack-max-per-core 0
                  --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0"""),
            start("coredns"),
        ]
    Path("started").touch()
    while os.wait()[0] not in servers:
        pass
    sys.exit("a server of the cluster has stopped")


def protect_host() -> None:
    cgroups = [fields[1] for fields in map(str.split, Path("/proc/mounts").read_text().splitlines()) if "cgroup" in fields[2]]
    for path in ["/proc/sys/vm", "/proc/sys/kernel"]:
        shell(f"mount --bind -o ro {path} {path}")
    for path in cgroups:
        shell(f"mount -o remount,bind,ro {path}")
    for setting, value in KERNEL_SETTINGS.items():
        shell(f"mount --bind {write(Path(Path(setting).name), value)} /proc/sys/{setting}")
    for path in ["/run/containerd", "/run/netns", "/var/lib", "/var/log"]:
        shell(f"mkdir -p {path}; mount -t tmpfs tmpfs {path}")
    shell("mount --make-rshared /")


def configure(here: Path, has_services: bool) -> None:
    # Only in this mode does runc accept read-only cgroups.
    (here / "runc").write_text(f'#!/bin/sh\nexec {shutil.which("runc")} --rootless true "$@"\n')
    (here / "runc").chmod(0o755)
    (here / "containerd.toml").write_text(f"""
        version = 2
        root = "/var/lib/containerd"
        disabled_plugins = ["io.containerd.internal.v1.opt"]
        [plugins."io.containerd.grpc.v1.cri"]
        disable_cgroup = true
        disable_apparmor = true
        restrict_oom_score_adj = true
        sandbox_image = "{IMAGE}"
        cni = {{ bin_dir = "{install()[-1]}", conf_dir = "{here}/cni" }}
        containerd.runtimes.runc = {{ runtime_type = "io.containerd.runc.v2", options.BinaryName = "{here}/runc" }}
    """)
    (here / "cni").mkdir()
    addresses = {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
    bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "hairpinMode": True, "ipam": addresses}
    write(here / "cni/pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]})
    # With the times of kubeadm, so that names lead to old addresses for as long as they usually do.
    (here / "Corefile").write_text(f""". {{
        bind {NODE}
        kubernetes cluster.local {{
            kubeconfig admin.kubeconfig test
            ttl 30
        }}
        cache 30
    }}""")
    write(here / "kubelet.json", {
        "clusterDomain": "cluster.local", "clusterDNS": [NODE] * has_services,
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "address": NODE, "healthzPort": 0,
        "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "oomScoreAdj": 0, "makeIPTablesUtilChains": False,
        "failSwapOn": False, "localStorageCapacityIsolation": False, "evictionHard": {"memory.available": "1Mi"},
        "resolvConf": "", "volumePluginDir": str(here / "flex"), "authorization": {"mode": "AlwaysAllow"},
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}})
    # One image, for the sandbox of a pod and for its containers. The host's /usr completes it.
    layer = archive({"busybox": Path(shutil.which("busybox") or "busybox").read_bytes()}, links=["bin", "lib", "lib64"])
    config = {"os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
              "config": {"Cmd": ["/busybox", "sleep", "2000000000"]},
              "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}}
    manifest = [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]
    files = {"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    (here / "image.tar").write_bytes(archive(files))


def archive(files: dict[str, bytes], links: Iterable[str] = ()) -> bytes:
    """A tar file. Each link leads to the same name in /usr."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
        for name in links:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, f"usr/{name}"
            tar.addfile(entry)
    return packed.getvalue()


def write(path: Path, value: object) -> Path:
    path.write_text(json.dumps(value))
    return path


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


if __name__ == "__main__":
    run_node([it for it in sys.argv[1:] if it != "--services"], "--services" in sys.argv)
