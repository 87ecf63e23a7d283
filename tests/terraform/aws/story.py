"""The example with three regions, from an empty account to an empty account, as docs/tasks/terraform.md tells it."""

import gzip
import io
import json
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
import zipfile
from contextlib import contextmanager
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

import tools
from machines import REPOSITORY, call, eventually

from . import account
from .api import CREDENTIALS, IMAGES, client
from .instances import Cloud, image
from .network import ACME, OPERATOR

sys.path.append(str(REPOSITORY / "tests"))

REGIONS = {"us": "us-east-1", "eu": "eu-central-1", "ap": "ap-south-1"}
DOMAIN = "api.example.com"
PAGE = (REPOSITORY / "docs/tasks/terraform.md").read_text()
# All that differs from a real run: where the CA is, fewer edges, and how Terraform addresses moto.
OVERRIDE = """
provider "aws" {
  s3_use_path_style = true
  max_retries       = 2
  endpoints { s3control = "http://s3-control.test:443" }
}
module "global" {
  acme = { directory = "https://%s/dir", directory_ca = file("pebble.pem") }
  residency = { eu = ["eu-central-1"] }
}
module "eu" { edges = { min_size = 1 } }
module "ap" { edges = { min_size = 1 } }
""" % ACME


def gpu_image():
    """A fake driver with one GPU, and a wheel with the imitation of vLLM in the version that the module pins."""
    from harness.tools import fake_driver

    version = re.search(r"vllm==([\d.]+)", (REPOSITORY / "terraform/modules/aws-region/variables.tf").read_text())[1]
    with zipfile.ZipFile(wheel := io.BytesIO(), "w") as archive:
        entry = "\ndef run():\n    os.chdir('/srv/models')\n    asyncio.run(main())\n"
        archive.writestr("imitation.py", (REPOSITORY / "tests/harness/imitation.py").read_text() + entry)
        for name, text in {
            "METADATA": f"Metadata-Version: 2.1\nName: vllm\nVersion: {version}\n",
            "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
            "entry_points.txt": "[console_scripts]\nvllm = imitation:run\n",
            "RECORD": "",
        }.items():
            archive.writestr(f"vllm-{version}.dist-info/{name}", text)
    return {
        f"srv/wheels/vllm-{version}-py3-none-any.whl": wheel.getvalue(),
        "srv/gpus/0/name": b"NVIDIA L4",
        "srv/models/Qwen/Qwen3-4B/config.json": b"{}",
        **{f"srv/driver/{it.name}": it.read_bytes() for it in fake_driver().iterdir()},
    }


class Story:
    def __init__(self, binary: Path, folder: Path, root: Path):
        self.folder, self.binary = folder, folder / "rhumb"
        call("strip", "-o", self.binary, binary)
        shutil.copytree(REPOSITORY / "terraform", folder / "terraform", ignore=shutil.ignore_patterns("provider", ".terraform*"))
        self.directory = folder / "terraform/examples/aws-three-regions"
        self.env = tools.environment(folder, binary.with_name("terraform-provider-rhumb"), "aws") | CREDENTIALS
        self.cloud = Cloud(root, folder, REGIONS.values(), {list(IMAGES.values())[1][0]: gpu_image()})
        self.pebble = None

    def run(self):
        steps = [self.prepare, self.found, self.read_back, self.serve, self.lose_an_instance, self.lose_a_disk,
                 self.replace_two_voters, self.upgrade, self.end_an_edge, self.reboot_without_aws, self.move_to_route_53,
                 self.destroy]
        with self.cloud:
            try:
                for step in steps:
                    began = time.monotonic()
                    print(f"\n--- {step.__name__.replace('_', ' ')}", flush=True)
                    step()
                    print(f"--- {time.monotonic() - began:.0f} s", flush=True)
            finally:
                self.pebble and self.pebble.kill()

    def start(self, *arguments, **env):
        print(f"$ terraform {' '.join(arguments)}", flush=True)
        return subprocess.Popen([tools.terraform(), *arguments[:1], "-no-color", *arguments[1:]], cwd=self.directory,
                                env=self.env | env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def terraform(self, *arguments, status=0, **env):
        with self.start(*arguments, **env) as process, (self.folder / "terraform.log").open("w", buffering=1) as log:
            log.writelines(process.stdout)
        printed = (self.folder / "terraform.log").read_text()
        assert process.returncode == status, printed[-20000:] + "".join(self.cloud.failures[-1:])
        print(*re.findall(r"(?m)^(?:Error: |Apply complete|Destroy complete|No changes).*\n", printed), sep="", end="", flush=True)
        return " ".join(printed.split())

    def apply(self, *options):
        return self.terraform("apply", "-auto-approve", *options)

    def interrupt(self, at):
        """An apply meets a second one, and then Ctrl-C."""
        with self.start("apply", "-auto-approve") as first:
            assert any(at in line for line in first.stdout)
            assert "Error acquiring the state lock" in self.terraform("apply", "-auto-approve", status=1)
            first.send_signal(signal.SIGINT)
            first.communicate()
        assert first.returncode == 1
        print("the first one is interrupted")

    def edit(self, name, old, new):
        assert old in (text := (self.directory / name).read_text())
        (self.directory / name).write_text(text.replace(old, new))

    def package(self, version):
        call(REPOSITORY / "packaging/build", self.binary, self.directory / "packages", "--version", version, "--only-deb", "--fast")

    def rhumb(self, line, on="us"):
        """As in a shell of Session Manager."""
        voter = self.cloud.running(f"{REGIONS[on]}/rhumb-voter")[0]
        return voter.run(f"sudo rhumb login >/dev/null 2>&1; sudo rhumb {line}")

    def prepare(self):
        self.package(tools.VERSION)
        self.zone = client("route53").create_hosted_zone(Name="example.com", CallerReference="1")["HostedZone"]["Id"].split("/")[-1]
        self.empty = account.everything(REGIONS.values())
        variables = (self.directory / "terraform.tfvars.example").read_text()
        assert variables in PAGE and len(variables.splitlines()) <= 5
        (self.directory / "terraform.tfvars").write_text(variables)
        for example, value in (("Z0123456789ABCDEFGHIJ", self.zone), ("203.0.113.7", OPERATOR), ("0.1.0", tools.VERSION),
                               ("age1…", "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p")):
            self.edit("terraform.tfvars", example, value)
        (self.directory / "override.tf").write_text(OVERRIDE)
        call("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=pebble",
             "-addext", f"subjectAltName=IP:{ACME}", "-addext", "basicConstraints=CA:FALSE",
             "-out", self.directory / "pebble.pem", "-keyout", self.folder / "pebble.key")
        self.terraform("init")
        assert "InvalidClientTokenId" in self.terraform("plan", status=1, AWS_ACCESS_KEY_ID="wrong")

    def found(self):
        threading.Thread(target=self.start_pebble, daemon=True).start()
        self.apply()
        self.terraform("plan", "-detailed-exitcode", "-out=plan")

    def records(self):
        listed = client("route53").list_resource_record_sets(HostedZoneId=self.zone)["ResourceRecordSets"]
        return {(it["Name"], it["Type"]): [one["Value"] for one in it.get("ResourceRecords", [])] for it in listed}

    def name_servers(self):
        """As a resolver finds them in the parent zone."""
        records = self.records()
        return {name: records[name, "A"] for name in records.get((f"{DOMAIN}.", "NS"), [])}

    def start_pebble(self):
        eventually("the name is delegated", self.name_servers, 1800)
        settings = {"listenAddress": f"{ACME}:443", "managementListenAddress": f"{ACME}:15000", "httpPort": 80, "tlsPort": 443,
                    "certificate": str(self.directory / "pebble.pem"), "privateKey": str(self.folder / "pebble.key")}
        (self.folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
        server = next(iter(self.name_servers().values()))[0]
        self.pebble = subprocess.Popen(["pebble", "-config", self.folder / "pebble.json", "-dnsserver", f"{server}:53"],
                                       env=self.env | {"PEBBLE_VA_NOSLEEP": "1"}, stdout=subprocess.DEVNULL)
        # The thread stays, for its child.
        self.pebble.wait()

    def read_back(self):
        secrets = account.check(list(REGIONS.values()))
        with zipfile.ZipFile(self.directory / "plan") as plan:
            places = {f"the plan's {name}": plan.read(name) for name in plan.namelist()}
        places |= {it.name: it.read_bytes() for it in self.directory.glob("terraform.tfstate*")}
        places |= {f"the user data of {it.title}": gzip.decompress(it.user_data) for it in self.cloud.running()}
        assert not [name for name, content in places.items() if any(it.encode() in content for it in secrets)]
        largest = max(len(it.user_data) for it in self.cloud.running())
        print(f"none of {len(secrets)} secrets is in state, plan or user data, which has up to {largest} of 16384 bytes")
        assert largest <= 16384

    def ask(self, address, tokens=8):
        """True if a stream is complete."""
        connection = HTTPSConnection(DOMAIN, context=self.trusting, timeout=90)
        connection._create_connection = lambda _, *more: socket.create_connection((address, 443), *more)
        try:
            body = {"model": "qwen", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": tokens, "stream": True}
            connection.request("POST", "/v1/chat/completions", json.dumps(body), {"authorization": f"Bearer {self.key}"})
            self.last = connection.getresponse().read().decode()
        except (OSError, HTTPException) as error:
            self.last = repr(error)
        finally:
            connection.close()
        return self.last.endswith("data: [DONE]\n\n")

    def serve(self):
        (self.directory / "models.tf").write_text(re.search(r"```hcl\n# models.tf\n(.*?)```", PAGE, re.DOTALL)[1])
        self.apply()
        self.key = client("secretsmanager").get_secret_value(SecretId="acme/rhumb-key")["SecretString"]
        assert self.key.split("_")[-1] not in (self.directory / "terraform.tfstate").read_text()
        root = call("curl", "--silent", "--noproxy", "*", "--cacert", self.directory / "pebble.pem", f"https://{ACME}:15000/roots/0")
        self.trusting, self.entrances = ssl.create_default_context(cadata=root), {}
        servers = self.name_servers()
        for name, addresses in servers.items():
            def dig(*question, at=addresses[-1]):
                return set(call("dig", f"@{at}", DOMAIN, "+short", *question).split())

            eventually(f"{name} leads to its own region", lambda: dig("A") == set(addresses), 180)
            assert dig("NS", "+tcp") == set(servers)
            eventually(f"a request at {addresses[0]} is answered", lambda: self.ask(addresses[0]) or time.sleep(2), 600)
            self.entrances[name.split(".")[1]] = addresses[0]
            print(f"{name} says {' '.join(addresses)}; https://{DOMAIN}/v1 responds there, with the CA's certificate")
        print(self.rhumb("status"))
        gpu = self.cloud.running("rhumb-gpus")[0]
        gpu.until_booted()
        print(f"{gpu.title}$ journalctl -u rhumb-boot\n" + gpu.run("sudo journalctl --output cat --unit rhumb-boot | tail -n 8"))
        self.terraform("plan", "-detailed-exitcode")

    @contextmanager
    def under_load(self, *regions):
        results, stop = [], threading.Event()

        def send(address):
            while not stop.wait(0.2):
                results.append(self.ask(address, 60) or self.last)

        threads = [threading.Thread(target=send, args=[self.entrances[REGIONS[it]]]) for it in regions or REGIONS]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        failed = [it for it in results if it is not True]
        print(f"meanwhile, {len(failed)} of {len(results)} requests failed")
        assert results and not failed, failed[:3]

    def members(self, on):
        listed = json.loads(self.rhumb("member list --json", on))
        assert len(listed) == 3 and all(it["votes"] for it in listed), listed
        return {it["region"]: it["id"] for it in listed}

    def lose_an_instance(self):
        """Loses the founder's instance. Its replacement has its disk, and a new setting."""
        before, (voter,) = self.members("eu"), self.cloud.running("us-east-1/rhumb-voter")
        self.edit("override.tf", 'module "eu"', 'module "us" { voters = { settings = { "control-plane.snapshot_every" = 5000 } } }\nmodule "eu"')
        with self.under_load():
            client("ec2").terminate_instances(InstanceIds=[voter.id])
            eventually("it is gone", lambda: voter.id in self.cloud.ended)
            self.apply()
        (new,) = self.cloud.running("us-east-1/rhumb-voter")
        print(new.run("sudo journalctl --output cat --unit rhumb-boot | tail -n 6"))
        assert self.members("us") == before and "snapshot_every = 5000" in new.run("cat /etc/rhumb/control-plane.toml")

    def lose_a_disk(self):
        before = self.members("us")
        with self.under_load():
            self.apply('-replace=module.eu.aws_instance.voter["voter-1"]', '-replace=module.eu.aws_ebs_volume.voter["voter-1"]')
        after = self.members("eu")
        print(self.rhumb("member list", "eu"))
        assert [region for region in before if before[region] != after[region]] == ["eu-central-1"]

    def replace_two_voters(self):
        both = [f'-replace=module.{it}.aws_instance.voter["voter-1"]' for it in ("us", "ap")]
        printed = self.terraform("apply", "-auto-approve", *both, status=1)
        assert "ap-south-1/voter-1" in printed.rpartition("Error: ")[2] and "Destroying..." not in printed

    def upgrade(self):
        instances = set(self.cloud.instances)
        self.package("0.2.0")
        self.edit("terraform.tfvars", f'"{tools.VERSION}"', '"0.2.0"')
        with self.under_load():
            self.interrupt(at="rhumb_cluster.this: Still modifying")
            self.apply()
        hosts = json.loads(self.rhumb("host list --json"))
        assert {it["release"] for host in hosts for it in host["processes"]} == {"0.2.0"}, hosts
        assert instances <= set(self.cloud.instances), "no instance is replaced"
        print(f"all {len(hosts)} hosts run 0.2.0")

    def end_an_edge(self):
        edge = self.cloud.running("us-east-1/rhumb-edge")[0]
        with self.under_load("us"):
            client("autoscaling").terminate_instance_in_auto_scaling_group(InstanceId=edge.id, ShouldDecrementDesiredCapacity=False)
            eventually("it has ended", lambda: edge.id in self.cloud.ended, 180)
        assert edge.id in self.cloud.api.drained and edge.id not in self.rhumb("host list")
        changed = self.rhumb("region drain ap-south-1 --json")
        self.rhumb("region undrain ap-south-1")
        assert "unconfirmed_edges" in changed and edge.id not in changed, changed
        eventually("another has joined", lambda: all(it.id in self.rhumb("host list") for it in self.cloud.running("rhumb-edge")), 240)

    def reboot_without_aws(self):
        (voter,) = self.cloud.running("ap-south-1/rhumb-voter")
        role = self.cloud.api.roles.pop(voter.id)
        voter.shut_down("reboot")
        voter.machine, voter.volumes = None, set()
        self.cloud.api.changed.set()
        eventually("it has its disk", lambda: voter.volumes, 120)
        eventually("it is ready", lambda: voter.attempt("curl --fail --silent 127.0.0.1:9103/readyz").returncode == 0, 120)
        self.cloud.api.roles[voter.id] = role

    def move_to_route_53(self):
        self.edit("main.tf", "deletion_protection = true", "deletion_protection = false")
        self.edit("override.tf", "  acme =", '  dns = "route53"\n  acme =')
        self.apply()
        names = {f"{region}.edges.{DOMAIN}." for region in REGIONS.values()}
        eventually("the leader has published all edges", lambda: names <= {name for name, _ in self.records()}, 400)
        assert not self.name_servers()
        # The policy of voters may change after the domain.
        assert not [it for it in self.cloud.api.denied if not it[1].startswith("route53:")], self.cloud.api.denied
        print("hosts have called, within their policies:", ", ".join(sorted(self.cloud.api.allowed)))

    def destroy(self):
        self.terraform("destroy", "-auto-approve")
        left = account.everything(REGIONS.values()) - self.empty
        assert not left, left


def run(binary: Path, folder: Path):
    """In mount and network namespaces of its own."""
    call("mount", "-t", "tmpfs", "-o", "size=14g,mode=755", "tmpfs", folder)
    Story(binary, folder, image()).run()
