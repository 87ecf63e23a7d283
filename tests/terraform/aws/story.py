"""The example with three regions, from an empty account to an empty account, as docs/tasks/terraform.md tells it."""

import code
import gzip
import io
import json
import re
import signal
import ssl
import subprocess
import sys
import threading
import time
import traceback
import zipfile
from pathlib import Path

import tools
from machines import REPOSITORY, call, eventually

from . import account, doctor, manual, resolver, traffic
from .api import client
from .images import IMAGES
from .instances import Cloud, image
from .network import ACME, OPERATOR, SERVER
from .rig import DOMAIN, PROVIDER, REGIONS, Story, page

# All that differs from the example: where the CA is, fewer edges, and the inputs for what else the manual describes.
OVERRIDE = """
module "global" {
  acme = { directory = "https://%(acme)s/dir", directory_ca = file("pebble.pem") }
  residency = { eu = ["eu-central-1"] }
}
module "us" {
  agent_groups = { gpus = {}, pair = { size = 2, zone = "us-east-1b" } }
  %(inputs)s
}
module "eu" {
  edges = { min_size = 1 }
  %(inputs)s
}
module "ap" {
  edges = { min_size = 1 }
  %(inputs)s
}
"""
INPUTS = """
  secrets  = { region-agent = { HF_TOKEN = "%(HF_TOKEN)s" }, edge = { RHUMB_SECRET_OWN = "%(RHUMB_SECRET_OWN)s" } }
  outbound = { own = { cidr_block = "%(server)s/32", port = 8000 } }
"""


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


def prepare(story):
    story.package(tools.VERSION)
    variables = (story.directory / "terraform.tfvars.example").read_text()
    assert variables in page("terraform.md") and len(variables.splitlines()) <= 5
    call("age-keygen", "-o", story.folder / "backup.key")
    story.recipient = call("age-keygen", "-y", story.folder / "backup.key").strip()
    story.fill_in({"203.0.113.7": OPERATOR, "age1…": story.recipient})
    # In one region for all, and under a key of the operator's own.
    store, key = client("secretsmanager", REGIONS["eu"]), client("kms", REGIONS["eu"]).create_key()["KeyMetadata"]["Arn"]
    values = {"HF_TOKEN": "hf_of_the_story", "RHUMB_SECRET_OWN": "key-of-the-server"}
    story.secrets = {name: store.create_secret(Name=name, SecretString=value, KmsKeyId=key)["ARN"] for name, value in values.items()}
    story.empty = account.everything(REGIONS.values())
    inputs = INPUTS % (story.secrets | {"server": SERVER})
    (story.directory / "override.tf").write_text(PROVIDER + OVERRIDE % {"acme": ACME, "inputs": inputs})
    settings = {"name": "slow", "key": values["RHUMB_SECRET_OWN"], "step": traffic.TOKEN_SECONDS}
    subprocess.Popen([sys.executable, REPOSITORY / "tests/harness/imitation.py", "serve", "--host", SERVER, "--port", "8000",
                      "--settings", json.dumps(settings)])
    call("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=pebble",
         "-addext", f"subjectAltName=IP:{ACME}", "-addext", "basicConstraints=CA:FALSE",
         "-out", story.directory / "pebble.pem", "-keyout", story.folder / "pebble.key")
    story.terraform("init")
    assert "InvalidClientTokenId" in story.terraform("plan", status=1, AWS_ACCESS_KEY_ID="wrong")


def found(story):
    threading.Thread(target=start_pebble, args=[story], daemon=True).start()
    story.apply()
    story.terraform("plan", "-detailed-exitcode", "-out=plan")


def start_pebble(story):
    eventually("the name is delegated", story.name_servers, 1800)
    settings = {"listenAddress": f"{ACME}:443", "managementListenAddress": f"{ACME}:15000", "httpPort": 80, "tlsPort": 443,
                "certificate": str(story.directory / "pebble.pem"), "privateKey": str(story.folder / "pebble.key")}
    (story.folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
    server = next(iter(story.name_servers().values()))[0]
    subprocess.run(["pebble", "-config", story.folder / "pebble.json", "-dnsserver", f"{server}:53"],
                   env=story.env | {"PEBBLE_VA_NOSLEEP": "1"}, stdout=subprocess.DEVNULL, check=False)


def read_back(story):
    secrets = account.check(list(REGIONS.values()))
    with zipfile.ZipFile(story.directory / "plan") as plan:
        places = {f"the plan's {name}": plan.read(name) for name in plan.namelist()}
    places |= {it.name: it.read_bytes() for it in story.directory.glob("terraform.tfstate*")}
    places |= {f"the user data of {it.title}": gzip.decompress(it.user_data) for it in story.cloud.running()}
    assert not [name for name, content in places.items() if any(it.encode() in content for it in secrets)]
    largest = max(len(it.user_data) for it in story.cloud.running())
    print(f"none of {len(secrets)} secrets is in state, plan or user data, which has up to {largest} of 16384 bytes")
    assert largest <= 16384


def serve(story):
    (story.directory / "models.tf").write_text(re.search(r"```hcl\n# models.tf\n(.*?)```", page("terraform.md"), re.DOTALL)[1])
    story.apply()
    story.key = client("secretsmanager").get_secret_value(SecretId="acme/rhumb-key")["SecretString"]
    assert story.key.split("_")[-1] not in (story.directory / "terraform.tfstate").read_text()
    root = call("curl", "--silent", "--noproxy", "*", "--cacert", story.directory / "pebble.pem", f"https://{ACME}:15000/roots/0")
    story.trusting, story.entrances = ssl.create_default_context(cadata=root), {}
    servers = story.name_servers()
    for name, addresses in servers.items():
        def dig(*question, at=addresses[-1]):
            return set(call("dig", f"@{at}", DOMAIN, "+short", *question).split())

        eventually(f"{name} leads to its own region", lambda: dig("A") == set(addresses), 180)
        assert dig("NS", "+tcp") == {it.replace(".ns-", ".ns.") for it in servers}
        eventually(f"a request at {addresses[0]} is answered", lambda: not story.failure(addresses[0]) or time.sleep(2), 600)
        story.entrances[name.split(".")[1]] = addresses[0]
        print(f"{name} says {' '.join(addresses)}; https://{DOMAIN}/v1 responds there, with the CA's certificate")
    eventually("there is no fault", lambda: story.voter().attempt("sudo rhumb login; sudo rhumb status").returncode == 0)
    print(story.rhumb("status"))
    gpu = story.cloud.running("rhumb-gpus")[0]
    gpu.until_booted()
    print(f"{gpu.title}$ journalctl -u rhumb-boot\n" + gpu.run("sudo journalctl --output cat --unit rhumb-boot | tail -n 8"))
    story.terraform("plan", "-detailed-exitcode")


def members(story, on):
    listed = json.loads(story.rhumb("member list --json", on))
    assert len(listed) == 3 and all(it["votes"] for it in listed), listed
    return {it["region"]: it["id"] for it in listed}


def lose_an_instance(story):
    """Loses the founder's instance. Its replacement has its disk, and a new setting."""
    before, (voter,) = members(story, "eu"), story.cloud.running("us-east-1/rhumb-voter")
    story.edit("override.tf", 'module "us" {', 'module "us" {\n  voters = { settings = { "control-plane.snapshot_every" = 5000 } }')
    with story.under_load():
        client("ec2").terminate_instances(InstanceIds=[voter.id])
        eventually("it is gone", lambda: voter.id in story.cloud.ended)
        story.apply()
    (new,) = story.cloud.running("us-east-1/rhumb-voter")
    print(new.run("sudo journalctl --output cat --unit rhumb-boot | tail -n 6"))
    assert members(story, "us") == before and "snapshot_every = 5000" in new.run("cat /etc/rhumb/control-plane.toml")


def lose_a_disk(story):
    before = members(story, "us")
    with story.under_load():
        story.apply('-replace=module.eu.aws_instance.voter["voter-1"]', '-replace=module.eu.aws_ebs_volume.voter["voter-1"]')
    after = members(story, "eu")
    print(story.rhumb("member list", "eu"))
    assert [region for region in before if before[region] != after[region]] == ["eu-central-1"]


def replace_two_voters(story):
    both = [f'-replace=module.{it}.aws_instance.voter["voter-1"]' for it in ("us", "ap")]
    printed = story.terraform("apply", "-auto-approve", *both, status=1)
    assert "ap-south-1/voter-1" in printed.rpartition("Error: ")[2] and "Destroying..." not in printed


def interrupt(story, at):
    """An apply meets a second one, and then Ctrl-C."""
    with story.start("apply", "-auto-approve") as first:
        assert any(at in line for line in first.stdout)
        assert "Error acquiring the state lock" in story.terraform("apply", "-auto-approve", status=1)
        first.send_signal(signal.SIGINT)
        first.communicate()
    assert first.returncode == 1
    print("the first one is interrupted")


def upgrade(story):
    instances = set(story.cloud.instances)
    story.package("0.2.0")
    story.edit("terraform.tfvars", f'"{tools.VERSION}"', '"0.2.0"')
    with story.under_load():
        interrupt(story, at="rhumb_cluster.this: Still modifying")
        story.apply()
    hosts = json.loads(story.rhumb("host list --json"))
    assert {it["release"] for host in hosts for it in host["processes"]} == {"0.2.0"}, hosts
    assert instances <= set(story.cloud.instances), "no instance is replaced"
    print(f"all {len(hosts)} hosts run 0.2.0")


def reboot_without_aws(story):
    (voter,) = story.cloud.running("ap-south-1/rhumb-voter")
    role = story.cloud.api.roles.pop(voter.id)
    voter.shut_down("reboot")
    voter.machine, voter.volumes = None, set()
    story.cloud.api.changed.set()
    eventually("it has its disk", lambda: voter.volumes, 120)
    eventually("it is ready", lambda: voter.attempt("curl --fail --silent 127.0.0.1:9103/readyz").returncode == 0, 120)
    story.cloud.api.roles[voter.id] = role


def move_to_route_53(story):
    story.edit("main.tf", "deletion_protection = true", "deletion_protection = false")
    story.edit("override.tf", "  acme =", '  dns = "route53"\n  acme =')
    story.apply()
    names = {f"{region}.edges.{DOMAIN}." for region in REGIONS.values()}
    eventually("the leader has published all edges", lambda: names <= {name for name, _ in story.records()}, 400)
    assert not story.name_servers()
    # The policy of voters may change after the domain, and edges may not delete the scratch object of `rhumb doctor`.
    denied = [it for it in story.cloud.api.iam.denied if not it[1].startswith("route53:")]
    assert all(role.endswith("-edge") and action == "s3:DeleteObject" and "_rhumb-doctor" in on for role, action, on in denied), denied
    assert not (failed := doctor.examine(story)[1]), failed
    print("hosts have called, within their policies:", ", ".join(sorted(story.cloud.api.iam.allowed)))


def destroy(story):
    story.terraform("destroy", "-auto-approve")
    left = account.everything(REGIONS.values()) - story.empty
    assert not left, left


# Each of the others can run alone after these, except that the doctor needs what following the manual has deployed.
FIRST = [prepare, found, read_back, serve, manual.add_a_server]
OTHERS = [resolver.resolve_without_glue,
          manual.follow_the_manual, doctor.break_the_installation, traffic.restart_an_edge, traffic.wait_for_a_silent_response,
          manual.rotate_a_secret, traffic.end_an_edge, traffic.lose_a_spot_instance, manual.drain_a_gpu_host, lose_an_instance,
          lose_a_disk, replace_two_voters, upgrade, reboot_without_aws, move_to_route_53, destroy]
STEPS = {it.__name__: it for it in FIRST + OTHERS}


def take(story, step):
    began = time.monotonic()
    print(f"\n--- {step.__name__.replace('_', ' ')}", flush=True)
    step(story)
    print(f"--- {time.monotonic() - began:.0f} s", flush=True)


def run(binary: Path, folder: Path, chosen: list[str], keeps: bool):
    """In namespaces of its own, with which all of its processes end."""
    call("mount", "-t", "tmpfs", "-o", "size=14g,mode=755", "tmpfs", folder)
    story = Story(binary, folder, "aws-three-regions")
    story.check_out()
    story.cloud = Cloud(image(), folder, REGIONS.values(), {list(IMAGES.values())[1][0]: gpu_image()})
    with story.cloud:
        try:
            for step in FIRST + ([STEPS[it] for it in chosen if STEPS[it] in OTHERS] if chosen else OTHERS):
                take(story, step)
        except Exception:
            if keeps:
                traceback.print_exc()
            raise
        finally:
            if keeps:
                code.interact("The cloud runs until Ctrl-D. Try take(story, upgrade).", local=globals() | {"story": story})
