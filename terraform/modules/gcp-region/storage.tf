resource "google_kms_key_ring" "this" {
  location = var.region
  name     = "${var.name}-${local.unique}"
}

resource "google_kms_crypto_key" "this" {
  key_ring        = google_kms_key_ring.this.id
  name            = var.name
  rotation_period = "${365 * 24 * 3600}s"
  labels          = local.labels
}

# A new project has neither of these service agents until something asks for them.
data "google_storage_project_service_account" "this" {}

resource "google_workload_identity_service_agent" "secrets" {
  parent = "projects/${data.google_project.this.number}/locations/global/serviceProducers/secretmanager.googleapis.com"
}

# Google's services use the key. No host may.
resource "google_kms_crypto_key_iam_member" "this" {
  for_each = {
    disks   = "service-${data.google_project.this.number}@compute-system.iam.gserviceaccount.com"
    secrets = "service-${data.google_project.this.number}@gcp-sa-secretmanager.iam.gserviceaccount.com"
    buckets = data.google_storage_project_service_account.this.email_address
  }

  crypto_key_id = google_kms_crypto_key.this.id
  role          = "roles/cloudkms.cryptoKeyEncrypterDecrypter"
  member        = "serviceAccount:${each.value}"

  depends_on = [google_workload_identity_service_agent.secrets]
}

resource "google_secret_manager_secret" "this" {
  for_each = local.secret_readers

  secret_id = "${local.prefix}-${each.key}"
  labels    = local.labels

  replication {
    user_managed {
      replicas {
        location = var.region

        customer_managed_encryption {
          kms_key_name = google_kms_crypto_key.this.id
        }
      }
    }
  }

  depends_on = [google_kms_crypto_key_iam_member.this]
}

resource "google_storage_bucket" "this" {
  for_each = toset(concat(["packages", "usage", "backups"], var.weights_bucket == null ? ["weights"] : [], var.store ? ["store"] : []))

  location                    = upper(var.region)
  name                        = "${var.name}-${each.key}-${local.unique}"
  uniform_bucket_level_access = true
  public_access_prevention    = "enforced"
  force_destroy               = !var.deletion_protection
  labels                      = local.labels

  encryption {
    default_kms_key_name = google_kms_crypto_key.this.id
  }

  # Voters may delete old backups, and edges could overwrite usage. Neither can destroy what is kept here. A store must
  # really erase, and Google's default would keep deleted files for a week.
  dynamic "soft_delete_policy" {
    for_each = lookup({ usage = [30], backups = [30], store = [0] }, each.key, [])

    content {
      retention_duration_seconds = soft_delete_policy.value * 24 * 3600
    }
  }

  # A process that dies during an upload leaves parts behind, which no listing shows.
  dynamic "lifecycle_rule" {
    for_each = contains(["backups", "store"], each.key) ? [1] : []

    content {
      action {
        type = "AbortIncompleteMultipartUpload"
      }

      condition {
        age = lifecycle_rule.value
      }
    }
  }

  depends_on = [google_kms_crypto_key_iam_member.this]
}

# Each region has the package source, so that its hosts can start while another region is down.
resource "google_storage_bucket_object" "package" {
  for_each = var.cluster.packages.files

  bucket = google_storage_bucket.this["packages"].name
  name   = each.key
  source = "${var.cluster.packages.directory}/${each.key}"
}

resource "google_storage_bucket_object" "index" {
  for_each = var.cluster.packages.index

  bucket  = google_storage_bucket.this["packages"].name
  name    = each.key
  content = each.value

  depends_on = [google_storage_bucket_object.package]
}

locals {
  usage_bucket   = var.usage_bucket != null ? var.usage_bucket : { name = google_storage_bucket.this["usage"].name }
  weights_bucket = var.weights_bucket != null ? var.weights_bucket : { name = google_storage_bucket.this["weights"].name }
}
