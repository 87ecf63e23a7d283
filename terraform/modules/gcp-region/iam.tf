# No host has a role in the project, only on single secrets and buckets.
locals {
  secret_readers = merge(
    { for host in keys(local.voters) : host => "voter" },
    { for name in keys(var.agent_groups) : name => "agent" },
    { edge = "edge" },
  )
}

resource "google_service_account" "this" {
  for_each = local.kinds

  # At most 30 characters, which leaves no room for the region.
  account_id   = "${var.name}-${each.key}-${local.unique}"
  display_name = "Rhumb ${each.key}s of ${var.name} in ${var.region}"
}

resource "google_secret_manager_secret_iam_member" "this" {
  for_each = local.secret_readers

  secret_id = google_secret_manager_secret.this[each.key].id
  role      = "roles/secretmanager.secretAccessor"
  member    = google_service_account.this[each.value].member
}

resource "google_storage_bucket_iam_member" "packages" {
  for_each = local.kinds

  bucket = google_storage_bucket.this["packages"].name
  role   = "roles/storage.objectViewer"
  member = google_service_account.this[each.key].member
}

resource "google_storage_bucket_iam_member" "weights" {
  bucket = local.weights_bucket.name
  role   = "roles/storage.objectViewer"
  member = google_service_account.this["agent"].member
}
