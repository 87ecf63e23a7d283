data "google_project" "this" {}

# A random part for names that are global, or stay taken after `terraform destroy`.
resource "terraform_data" "unique" {}

locals {
  unique = substr(terraform_data.unique.id, 0, 7)
  # For names that all regions of the project share.
  prefix = "${var.name}-${var.region}"
  labels = merge(var.labels, { rhumb-cluster = var.name })

  # Each has its own service account, by which the firewall knows it.
  kinds = toset(["voter", "edge", "agent"])
}

# What all hosts of this region have in common.
locals {
  helper       = "/usr/local/sbin/rhumb-gcp"
  helper_files = { (local.helper) = file("${path.module}/files/gcp.py") }
  packages     = [local.helper, "object", "https://storage.googleapis.com/${google_storage_bucket.this["packages"].name}"]
  join_options = ["--admin-address", "0.0.0.0"]
  metadata     = { block-project-ssh-keys = "TRUE", enable-oslogin = "TRUE" }

  secret_commands = {
    for name, it in google_secret_manager_secret.this :
    name => [local.helper, "secret", "https://secretmanager.googleapis.com/v1/${it.name}/versions/latest:access"]
  }
}
