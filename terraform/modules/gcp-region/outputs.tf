output "region" {
  description = "For `regions` of the module `aws-global` or `cluster`."
  value = {
    name             = var.region
    cidr_block       = var.cidr_block
    egress_addresses = local.network.egress_addresses
    # The addresses of its name servers.
    public_addresses = [for kind, address in local.public_addresses : address if kind == "voter"]
    voters = [
      for host, zone in local.voters : {
        host    = host
        zone    = zone
        address = google_compute_address.voter[host].address
        roles   = local.voter_roles
        serial  = var.token_serial
      }
    ]
  }
}

output "voter_instances" {
  description = "For `voter_instances` of the same module."
  value = {
    for host, it in google_compute_instance.voter :
    "${var.region}/${host}" => "${it.instance_id} ${google_compute_disk.voter[host].disk_id}"
  }

  # Terraform reaches the cluster through these, until it has destroyed all that is in it.
  depends_on = [
    google_compute_forwarding_rule.voter,
    google_compute_instance_group_membership.voter,
    google_compute_firewall.inbound,
    google_compute_firewall.outbound,
  ]
}

output "api_addresses" {
  description = "The address of the admin API, if this region has a voter."
  value       = [for kind, address in local.public_addresses : "${address}:7000" if kind == "voter"]
}

output "edge_address" {
  description = "The address at which clients reach this region's edges."
  value       = local.public_addresses["edge"]
}

output "shell" {
  description = "Opens a shell on a voter, where `sudo rhumb login` makes you an admin."
  value = one([
    for host, it in google_compute_instance.voter :
    "gcloud compute ssh ${it.name} --project ${local.project} --zone ${it.zone} --tunnel-through-iap"
    if host == "voter-1" && var.enable_iap
  ])
}

output "scalers" {
  description = "For each group of agents with a `max_size`, the `scaler` of a deployment's placement."
  value = {
    for name in local.scaled_groups : name => {
      kind    = "gcp"
      project = local.project
      region  = var.region
      group   = google_compute_region_instance_group_manager.this[name].name
    }
  }

  # Voters need the role until a deployment has emptied its group.
  depends_on = [google_project_iam_member.scaler]
}

output "network_id" {
  description = "The network, for a VPN or a peering with other regions."
  value       = local.network.network_id
}

output "usage_bucket" {
  description = "Where edges export usage records. Pass it to the other regions of this cloud."
  value       = local.usage_bucket
}

output "weights_bucket" {
  description = "The bucket that agents and voters may read. Pass it to the other regions on Google Cloud."
  value       = local.weights_bucket
}

output "store" {
  description = "With `store`, the URL for `rhumb region set --store`."
  value       = var.store ? "gs://${google_storage_bucket.this["store"].name}" : null

  # Edges use a store as soon as their region names it.
  depends_on = [google_storage_bucket_iam_member.store]
}

output "buckets" {
  description = "The names of this region's buckets, by purpose."
  value       = { for name, it in google_storage_bucket.this : name => it.name }
}

output "service_accounts" {
  description = "Their email addresses by kind of host, for roles and firewall rules of your own. Such a rule needs a priority below 900."
  value       = { for kind, it in google_service_account.this : kind => it.email }
}
