"""Steps of the story in which an operator does what the manual says, in the shell of a voter."""

import json
import re
import time
import urllib.request

from machines import eventually

from .api import client
from .network import SERVER
from .rig import REGIONS, page
from .traffic import serving

NODE = f"""
[[model]]
name = "slow"

[[node]]
node = "us-east-1/own"
zone = "us-east-1a"
kind = "openai"
base_url = "http://{SERVER}:8000/v1"
models = ["slow"]
secret = "RHUMB_SECRET_OWN"
"""


def until_served(story, model, seconds=120):
    for address in story.entrances.values():
        eventually(f"{model} is served at {address}", lambda: not story.failure(address, model=model) or time.sleep(2), seconds)


def value_of(story, name):
    return client("secretsmanager", REGIONS["eu"]).get_secret_value(SecretId=story.secrets[name])["SecretString"]


def add_a_server(story):
    """First with its key in a file, and then with the secret of the edges."""
    story.voter().run(f"echo {value_of(story, 'RHUMB_SECRET_OWN')} > own.key; echo '{NODE}' > own.toml")
    print(story.rhumb(f"node add http://{SERVER}:8000 --region us-east-1 --name first --key-file own.key"))
    story.rhumb("node remove us-east-1/first")
    story.rhumb("apply -f own.toml --yes")
    until_served(story, "slow")


def rotate_a_secret(story):
    """Each role has its own secrets, and may read no others."""
    edge, agent, token = story.cloud.running("rhumb-edge")[0], story.cloud.running("rhumb-gpus")[0], value_of(story, "HF_TOKEN")
    environments = "sudo sh -c 'cat /proc/[0-9]*/environ; true' 2>/dev/null | tr '\\0' '\\n'"
    # The agent and its engine.
    assert agent.run(environments).count(f"HF_TOKEN={token}\n") >= 2 and token not in edge.run(environments)
    refused = edge.attempt(f"sudo rhumb-aws {edge.region} secret {story.secrets['HF_TOKEN']}")
    assert refused.returncode == 1 and "not authorized to perform: secretsmanager:GetSecretValue" in refused.stdout, refused.stdout
    story.cloud.api.iam.denied.remove((story.cloud.api.roles[edge.id], "secretsmanager:GetSecretValue", story.secrets["HF_TOKEN"]))

    key = f"rotated-{time.time_ns()}"
    client("secretsmanager", REGIONS["eu"]).put_secret_value(SecretId=story.secrets["RHUMB_SECRET_OWN"], SecretString=key)
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{SERVER}:8000/control", json.dumps({"key": key}).encode())
    assert story.failure(story.entrances["us-east-1"], model="slow")
    with story.under_load():
        for edge in story.cloud.running("rhumb-edge"):
            edge.run("sudo systemctl start rhumb-secrets")
        until_served(story, "slow")


def follow_the_manual(story):
    """All commands with a prompt, of the page on Terraform and of daily operations."""
    weights, s3 = story.output("weights_bucket"), client("s3")
    for name, content in {"config.json": b"{}", "model.safetensors": b"\2" + bytes(7) + b"{}"}.items():
        s3.put_object(Bucket=weights.removeprefix("s3://"), Key=f"large/{name}", Body=content)
    # A voter reads the backups of another region.
    (backups,) = [it["Name"] for it in s3.list_buckets()["Buckets"]
                  if "-backups-" in it["Name"] and not s3.get_bucket_location(Bucket=it["Name"])["LocationConstraint"]]
    backup = f"s3://{backups}/rhumb/by-hand-{time.time_ns()}.age"
    story.voter().run(f"sudo AWS_REGION=us-east-1 rhumb backup --to {backup} --recipient {story.recipient}")
    voter, gpu = story.voter("eu"), story.cloud.running("rhumb-pair")[0]
    voter.run(f"echo '{(story.folder / 'backup.key').read_text()}' > backup.key")
    examples = {
        "s3://rhumb-weights-…": weights, "s3://rhumb-usage-bucket/rhumb": story.output("usage_bucket"),
        "s3://rhumb-backups-…/rhumb/NAME": backup,
        "rhumb-house": "qwen", "rk_…": f"{story.key} --fail-on-error", "eu-west/eu1": f"{gpu.region}/{gpu.id}", "eu-west": REGIONS["eu"],
    }
    daily = re.search(r"## Daily operations\n(.*?)\n## ", page("diagnose.md"), re.DOTALL)[1]
    daily += re.search(r"## Take a GPU host out for repair\n(.*?)\n## ", page("maintenance.md"), re.DOTALL)[1]
    lines = [f"sudo {it}" for it in re.findall(r"(?m)^laptop\$ (.*)", daily)], re.findall(r"(?m)^voter\$ (.*)", page("terraform.md"))
    assert all(lines)
    story.rhumb("host list", "eu")
    for line in [*lines[0], *lines[1]]:
        print(f"voter$ {line}", flush=True)
        for example, value in examples.items():
            line = line.replace(example, value)
        # Edges export an hour's records a little after it has ended.
        if "reconcile" in line:
            eventually("the records agree", lambda: voter.attempt(line).returncode == 0 or time.sleep(10), 300)
        voter.run(line)

    until_served(story, "large", 300)
    # The imitation of vLLM only uses the port at which its processes meet. The real one also lets the kernel pick some.
    first, second = story.cloud.running("rhumb-pair")
    reach = f"python3 -c \"import socket; socket.create_connection(('{first.address}', 45678), 2)\""
    assert "ConnectionRefused" in second.attempt(reach).stdout and "timed out" in story.voter().attempt(reach).stdout


def drain_a_gpu_host(story):
    gpu = serving(story)[0]
    with story.under_load():
        story.rhumb(f"node drain {gpu.region}/{gpu.id}")
        eventually("it has ended", lambda: gpu.id in story.cloud.ended, 600)
