"""Terraform, OpenTofu, Helm and the providers of three clouds, installed once and used without a network."""

import os
import platform
import sys
import tomllib
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path.append(str(REPOSITORY / "scripts"))

import cache

PROVIDERS = {"aws": "6.46.0", "google": "7.33.0", "azurerm": "4.74.0"}
VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def terraform() -> Path:
    return cache.conda("terraform", "terraform=1.15.5") / "bin/terraform"


def opentofu() -> Path:
    return cache.conda("opentofu", "opentofu=1.11.5") / "bin/tofu"


def helm() -> Path:
    return cache.conda("helm", "kubernetes-helm=4.2.0") / "bin/helm"


def tflint() -> Path:
    return cache.conda("tflint", "tflint=0.62.1") / "bin/tflint"


def clouds(*names: str) -> list[Path]:
    """Filesystem mirrors with these providers."""
    return [cache.conda(f"terraform-{it}", f"terraform-provider-{it}={PROVIDERS[it]}") / "plugins" for it in names]


def environment(folder: Path, provider: Path, *others: str) -> dict[str, str]:
    """The variables with which `init` finds Rhumb's provider and those of the clouds, and nothing of the user's."""
    system = f"linux_{dict(x86_64='amd64', aarch64='arm64')[platform.machine()]}"
    own = folder / "plugins/terraform.local/rhumb/rhumb" / VERSION / system / f"terraform-provider-rhumb_v{VERSION}"
    own.parent.mkdir(parents=True, exist_ok=True)
    if not own.exists():
        # A copy, because a build in the meantime would invalidate the checksum in the lock file.
        cache.run("cp", "--reflink=auto", provider, own)
    mirrors = [folder / "plugins", *clouds(*others)]
    listed = "".join(f'  filesystem_mirror {{ path = "{mirror}" }}\n' for mirror in mirrors)
    (folder / "terraformrc").write_text(f"disable_checkpoint = true\nprovider_installation {{\n{listed}}}\n")
    foreign = ("AWS_", "GOOGLE_", "CLOUDSDK_", "ARM_", "TF_", "RHUMB_API_", "RHUMB_CLUSTER_")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
    return kept | {
        "HOME": str(folder),
        "TF_CLI_CONFIG_FILE": str(folder / "terraformrc"),
        "TF_IN_AUTOMATION": "1",
        "TF_INPUT": "0",
        "TFLINT_DISABLE_VERSION_CHECK": "1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
