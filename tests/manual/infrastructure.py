"""What the readers of the pages on Terraform have: the program, Rhumb's packages, and an AWS account."""

import json
import shutil
import subprocess

from harness import eventually, free_port, get, tools
from terraform.aws.images import RECORDS
from terraform.tools import clouds, terraform

from .shell import Shell

# A public key of age. A plan encrypts nothing for it.
RECIPIENT = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"
CREATE_ZONE = """import boto3
zone = boto3.client("route53", region_name="us-east-1").create_hosted_zone(Name="example.com", CallerReference="1")
print(zone["HostedZone"]["Id"].split("/")[-1])
"""


def install_terraform(shell: Shell) -> None:
    """Also packs the binaries under test, as `make packages` does. Terraform gets a home directory of its own."""
    binary = shell.sandbox.binary
    subprocess.run([tools.ROOT / "packaging/build", binary, shell.directory / "target/packages", "--only-deb", "--fast",
                    "--provider", binary.with_name("terraform-provider-rhumb")], check=True)
    shell.add_to_path(terraform())
    (settings := shell.directory / ".terraformrc").touch()
    shell.variables |= {"HOME": str(shell.directory), "TF_CLI_CONFIG_FILE": str(settings), "CHECKPOINT_DISABLE": "1", "TF_INPUT": "0"}


def start_aws(shell: Shell) -> None:
    """Starts moto as an account that has only the zone example.com, and gives the reader the modules and AWS's provider."""
    ignored = shutil.ignore_patterns("provider", "packages", ".terraform*", "*.tfstate*", "*.tfvars")
    shutil.copytree(tools.ROOT / "terraform", shell.directory / "terraform", ignore=ignored)
    # Terraform looks here before it asks its registry.
    (data := shell.directory / "share/terraform").mkdir(parents=True)
    (data / "plugins").symlink_to(clouds("aws")[0])

    images = shell.directory / "images.json"
    images.write_text(json.dumps(RECORDS))
    port = free_port()
    shell.sandbox.spawn("moto", [tools.moto(), "-H", "127.0.0.1", "-p", port], {"MOTO_AMIS_PATH": str(images)})
    eventually("moto is up", lambda: get(f"127.0.0.1:{port}", "/moto-api/")[0] == 200, 120)

    account = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
               "AWS_EC2_METADATA_DISABLED": "true"}
    zone = subprocess.check_output([tools.moto().with_name("python"), "-c", CREATE_ZONE], env=account, text=True)
    shell.variables |= account | {"XDG_DATA_HOME": str(data.parent)}
    shell.servers |= {"Z0123456789ABCDEFGHIJ": zone.strip(), "age1…": RECIPIENT}
