# Hosts have roles on single secrets, buckets and folders. Only those for instance groups are on the project, because a
# group has no policy of its own.
locals {
  secret_readers = merge(
    { for host in keys(local.voters) : host => "voter" },
    { for name in keys(var.agent_groups) : name => "agent" },
    { edge = "edge" },
  )

  kind_of_role = { control-plane = "voter", dns = "voter", edge = "edge", region-agent = "agent" }
  # The ids of new secrets are unknown until the apply, so they cannot be keys.
  your_secrets = merge([
    for role, secrets in var.secrets : { for name, id in secrets : "${role} ${name}" => { kind = local.kind_of_role[role], id = id } }
  ]...)

  all_voters = merge(
    var.other_voters,
    { for it in var.voters.count > 0 ? [var.region] : [] : it => google_service_account.this["voter"].email },
  )
  # Any voter may be the leader, which scales all regions.
  scalers = length(local.scaled_groups) == 0 ? {} : local.all_voters

  permissions = merge(
    {
      # An edge writes a file again if it missed the response, and to Google that is also a deletion.
      usage = ["storage.objects.create", "storage.objects.delete"]
      # Nothing else tells an edge that the balancer is draining it.
      edge = ["compute.instanceGroupManagers.get"]
    },
    length(local.scaled_groups) == 0 ? {} : {
      scaler = ["compute.instanceGroupManagers.get", "compute.instanceGroupManagers.update", "compute.regionOperations.get"]
    },
    !var.store ? {} : {
      store = [
        "storage.objects.create", "storage.objects.delete", "storage.objects.get", "storage.objects.list",
        "storage.multipartUploads.abort", "storage.multipartUploads.create",
      ]
    },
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

resource "google_secret_manager_secret_iam_member" "yours" {
  for_each = local.your_secrets

  secret_id = each.value.id
  role      = "roles/secretmanager.secretAccessor"
  member    = google_service_account.this[each.value.kind].member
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

# On a voter, `rhumb model add` reads weights, and `rhumb usage reconcile` reads usage.
resource "google_storage_bucket_iam_member" "voter" {
  for_each = { backups = "roles/storage.objectUser", usage = "roles/storage.objectViewer", weights = "roles/storage.objectViewer" }

  bucket = { backups = google_storage_bucket.this["backups"].name, usage = local.usage_bucket.name, weights = local.weights_bucket.name }[each.key]
  role   = each.value
  member = google_service_account.this["voter"].member
}

# The leader writes to the bucket of its own region, so the newest backup may be in any.
resource "google_storage_bucket_iam_member" "backups" {
  for_each = var.other_voters

  bucket = google_storage_bucket.this["backups"].name
  role   = "roles/storage.objectViewer"
  member = "serviceAccount:${each.value}"
}

# Each of Google's own roles with these permissions allows much more.
resource "google_project_iam_custom_role" "this" {
  for_each = local.permissions

  role_id     = replace("${var.name}_${each.key}_${local.unique}", "-", "_")
  title       = "Rhumb ${each.key} of ${var.name} in ${var.region}"
  permissions = each.value
}

resource "google_storage_bucket_iam_member" "usage" {
  bucket = local.usage_bucket.name
  role   = google_project_iam_custom_role.this["usage"].name
  member = google_service_account.this["edge"].member
}

resource "google_storage_bucket_iam_member" "store" {
  for_each = var.store ? merge(var.other_edges, { (var.region) = google_service_account.this["edge"].email }) : {}

  bucket = google_storage_bucket.this["store"].name
  role   = google_project_iam_custom_role.this["store"].name
  member = "serviceAccount:${each.value}"
}

# An adapter is kept in one of its tenant's regions, and served in all of them.
resource "google_storage_bucket_iam_member" "adapters" {
  for_each = var.store ? merge(var.other_agents, { (var.region) = google_service_account.this["agent"].email }) : {}

  bucket = google_storage_bucket.this["store"].name
  role   = "roles/storage.objectViewer"
  member = "serviceAccount:${each.value}"

  condition {
    title      = "Only adapters"
    expression = "resource.name.startsWith(\"projects/_/buckets/${google_storage_bucket.this["store"].name}/objects/rhumb-adapters/\")"
  }
}

# Search replicas read the vectors of their own region, and no texts.
resource "google_storage_bucket_iam_member" "vectors" {
  count = var.store ? 1 : 0

  bucket = google_storage_bucket.this["store"].name
  role   = "roles/storage.objectViewer"
  member = "serviceAccount:${google_service_account.this["agent"].email}"

  condition {
    title      = "Only vectors"
    expression = "resource.name.startsWith(\"projects/_/buckets/${google_storage_bucket.this["store"].name}/objects/rhumb-vectors/\")"
  }
}

# For `rhumb model adapter add` and `remove` on a voter.
resource "google_storage_bucket_iam_member" "adapter_writers" {
  for_each = var.store ? local.all_voters : {}

  bucket = google_storage_bucket.this["store"].name
  role   = google_project_iam_custom_role.this["store"].name
  member = "serviceAccount:${each.value}"

  condition {
    title      = "Only adapters"
    expression = "resource.name.startsWith(\"projects/_/buckets/${google_storage_bucket.this["store"].name}/objects/rhumb-adapters/\")"
  }
}

# The files of jobs. Only a managed folder limits a list to a prefix: Google supports the attribute `objectListPrefix` in
# Credential Access Boundaries, but not in the condition of a role binding.
resource "google_storage_managed_folder" "jobs" {
  count = var.store ? 1 : 0

  bucket = google_storage_bucket.this["store"].name
  name   = "rhumb-jobs/"
  # Destroying the folder deletes no objects.
  force_destroy = true
}

# A job keeps its files in the store of its own region. Voters run `rhumb job run --input` and `rhumb job fetch`. They may
# also delete, because a write that is repeated after a lost response is a deletion to Google.
resource "google_storage_managed_folder_iam_member" "jobs" {
  for_each = !var.store ? {} : merge(
    { agent = google_service_account.this["agent"].email },
    { for region, email in local.all_voters : "voter ${region}" => email },
  )

  bucket         = google_storage_managed_folder.jobs[0].bucket
  managed_folder = google_storage_managed_folder.jobs[0].name
  role           = google_project_iam_custom_role.this["store"].name
  member         = "serviceAccount:${each.value}"
}

resource "google_project_iam_member" "edge" {
  project = local.project
  role    = google_project_iam_custom_role.this["edge"].name
  member  = google_service_account.this["edge"].member
}

resource "google_project_iam_member" "scaler" {
  for_each = local.scalers

  project = local.project
  role    = google_project_iam_custom_role.this["scaler"].name
  member  = "serviceAccount:${each.value}"
}
