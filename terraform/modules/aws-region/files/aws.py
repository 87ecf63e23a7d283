#!/usr/bin/python3
"""What a Rhumb host asks of AWS: rhumb-aws REGION secret ARN | object BUCKET KEY | metadata PATH | drain GROUP"""

import os
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.request
from typing import Any

METADATA = os.environ.get("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://169.254.169.254").rstrip("/")
# A spot instance gets two minutes of notice.
POLL_SECONDS = 5


def client(service: str, region: str) -> Any:
    # Late, because the first boot may still be installing it.
    import boto3

    # By default, it gives up on the role's credentials after one second, which a busy host can take.
    os.environ.setdefault("AWS_METADATA_SERVICE_TIMEOUT", "5")
    os.environ.setdefault("AWS_METADATA_SERVICE_NUM_ATTEMPTS", "2")
    # Debian 12's boto3 does not read this variable itself.
    return boto3.client(service, region_name=region, endpoint_url=os.environ.get("AWS_ENDPOINT_URL"))


def secret(arn: str) -> str:
    """From the region that the ARN names, which need not be this host's."""
    found = client("secretsmanager", arn.split(":")[3]).get_secret_value(SecretId=arn)
    if "SecretString" not in found:
        sys.exit("the secret is binary, but it must be plain text")
    return str(found["SecretString"])


def metadata(path: str) -> str:
    """Empty if there is no such entry."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def ask(method: str, url: str, header: str, value: str) -> str:
        with direct.open(urllib.request.Request(url, method=method, headers={header: value}), timeout=5) as response:
            return str(response.read().decode())

    token = ask("PUT", f"{METADATA}/latest/api/token", "X-aws-ec2-metadata-token-ttl-seconds", "60")
    try:
        return ask("GET", f"{METADATA}/latest/meta-data/{path}", "X-aws-ec2-metadata-token", token)
    except urllib.error.HTTPError as error:
        if error.code != 404:
            raise
        return ""


def drain(region: str, group: str) -> None:
    """Waits until the instance is to end, lets its requests finish, and then lets the group go on."""

    def is_hooked() -> bool:
        return metadata("autoscaling/target-lifecycle-state") == "Terminated"

    while not is_hooked() and not metadata("spot/instance-action"):
        time.sleep(POLL_SECONDS)
    subprocess.run(["systemctl", "stop", "rhumb-boot"], check=False)
    if shutil.which("rhumb"):
        # `rhumb host leave` would stop nothing if no voter responds. The leader then removes the host later.
        subprocess.run(["systemctl", "stop", "rhumb-edge", "rhumb-region-agent"], check=False)
        subprocess.run(["rhumb", "leave", "--yes"], check=False)
    if is_hooked():
        client("autoscaling", region).complete_lifecycle_action(
            AutoScalingGroupName=group, LifecycleHookName="drain", LifecycleActionResult="CONTINUE",
            InstanceId=metadata("instance-id"),
        )


def main() -> None:
    match sys.argv[1:]:
        case [_, "secret", arn]:
            sys.stdout.buffer.write(secret(arn).encode())
        case [region, "object", bucket, key]:
            shutil.copyfileobj(client("s3", region).get_object(Bucket=bucket, Key=key)["Body"], sys.stdout.buffer)
        case [_, "metadata", path]:
            print(metadata(path))
        case [region, "drain", group]:
            drain(region, group)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main()
    except Exception as error:
        # AWS's message names the cause, such as the permission that is missing.
        if type(error).__module__.startswith("botocore"):
            sys.exit(str(error))
        raise
