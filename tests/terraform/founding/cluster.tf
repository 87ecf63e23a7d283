terraform {
  required_providers {
    rhumb = { source = "terraform.local/rhumb/rhumb" }
  }
}

variable "secret" {
  ephemeral = true
}

variable "addresses" { type = list(string) }
variable "voters" {
  type    = list(string)
  default = ["us-east/us1", "eu-west/eu1", "ap-south/ap1"]
}
variable "release" { default = "1.0" }
variable "timeout" { default = "2m" }
variable "uses" { default = 2 }
variable "serial" { default = 0 }
variable "ca" { default = null }
variable "token" { default = null }
variable "valid_for" { default = null }
variable "group_valid_for" { default = null }

# As with a cloud's secret store, the secret is unknown in the first plan.
resource "terraform_data" "store" {}

provider "rhumb" {
  addresses = var.addresses
  secret    = terraform_data.store.id == "" ? "" : var.secret

  ca_certificate = var.ca
  token          = var.token
}

locals {
  voters = {
    for name in var.voters :
    name => { region = dirname(name), zone = "a", host = basename(name), roles = ["control-plane"] }
  }
}

resource "rhumb_authority" "this" {
  depends_on = [terraform_data.store]
}

ephemeral "rhumb_founding" "this" {
  authority = rhumb_authority.this.certificate
  voters    = values(local.voters)
}

ephemeral "rhumb_join_token" "voter" {
  for_each = local.voters

  authority = rhumb_authority.this.certificate
  region    = each.value.region
  zone      = each.value.zone
  host      = each.value.host
  roles     = each.value.roles
}

# A group whose tokens come from a secret of its own.
ephemeral "rhumb_join_token" "group" {
  authority = rhumb_authority.this.certificate
  secret    = sha256(var.secret)
  region    = "sa-east"
  zone      = "b"
  roles     = ["edge"]
}

resource "terraform_data" "secrets" {
  provisioner "local-exec" {
    interpreter = ["python3", "-c"]
    command     = <<-END
      import json, os, pathlib
      for name, text in [*json.loads(os.environ["FILES"]).items(), ("complete", "")]:
          path = pathlib.Path("secrets", name)
          path.parent.mkdir(parents=True, exist_ok=True)
          path.write_text(text)
    END
    environment = {
      FILES = jsonencode(merge(
        { for name, text in ephemeral.rhumb_founding.this.files : "ca/${name}" => text },
        { for name in var.voters : name => ephemeral.rhumb_join_token.voter[name].token },
        { group = ephemeral.rhumb_join_token.group.token },
      ))
    }
  }
}

resource "terraform_data" "instance" {
  for_each = local.voters
}

resource "rhumb_join_token" "voter" {
  for_each = local.voters

  region    = each.value.region
  zone      = each.value.zone
  host      = each.value.host
  roles     = each.value.roles
  valid_for = var.valid_for

  depends_on = [terraform_data.store]
}

resource "rhumb_cluster" "this" {
  version               = var.release
  voters                = { for name, instance in terraform_data.instance : name => instance.id }
  timeout               = var.timeout
  raise_cluster_version = true

  depends_on = [terraform_data.store]
}

resource "rhumb_join_token" "group" {
  secret_wo = sha256(var.secret)
  region    = "sa-east"
  zone      = "b"
  roles     = ["edge"]
  serial    = var.serial
  uses      = var.uses
  valid_for = var.group_valid_for

  depends_on = [rhumb_cluster.this]
}

output "group" {
  value = rhumb_join_token.group.id
}
