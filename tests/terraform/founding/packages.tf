terraform {
  required_providers {
    rhumb = { source = "terraform.local/rhumb/rhumb" }
  }
}

variable "secret" {
  ephemeral = true
}

provider "rhumb" {
  secret = var.secret
}

resource "rhumb_authority" "this" {}

resource "rhumb_package_index" "this" {
  directory = "packages"
}

output "files" {
  value = {
    "key.asc" = rhumb_authority.this.package_key
    Packages  = rhumb_package_index.this.packages
    InRelease = rhumb_package_index.this.release
  }
}
