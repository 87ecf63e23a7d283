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

output "network_id" {
  description = "The network, for a VPN or a peering with other regions."
  value       = local.network.network_id
}

output "weights_bucket" {
  description = "The bucket that agents may read. Pass it to the other regions on Google Cloud."
  value       = local.weights_bucket
}

output "service_accounts" {
  description = "Their email addresses by kind of host, for roles and firewall rules of your own. Such a rule needs a priority below 900."
  value       = { for kind, it in google_service_account.this : kind => it.email }
}
