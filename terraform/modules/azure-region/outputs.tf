output "region" {
  description = "For `regions` of the module `aws-global` or `cluster`."
  value = {
    name             = var.region
    cidr_block       = var.cidr_block
    egress_addresses = local.network.egress_addresses
    public_addresses = local.public_addresses
    voters = [
      for host, zone in local.voters : {
        host    = host
        zone    = "zone-${zone}"
        address = azurerm_network_interface.voter[host].private_ip_address
        roles   = local.voter_roles
        serial  = var.token_serial
      }
    ]
  }
}

output "voter_instances" {
  description = "For `voter_instances` of the same module."
  value       = { for host, it in azurerm_linux_virtual_machine.voter : "${var.region}/${host}" => it.virtual_machine_id }

  # Terraform reaches the cluster through these, until it has destroyed all that is in it.
  depends_on = [azurerm_virtual_machine_data_disk_attachment.voter, azurerm_lb_rule.this]
}

output "api_addresses" {
  description = "The address of the admin API, if this region has a voter."
  value       = [for address in local.public_addresses : "${address}:7000" if var.voters.count > 0]
}

output "edge_address" {
  description = "The address at which clients reach this region's edges."
  value       = azurerm_public_ip.balancer.ip_address
}

output "scalers" {
  description = "For each group of agents with a `max_size`, the `scaler` of a deployment's placement."
  value = {
    for name in local.scaled_groups : name => {
      kind           = "azure"
      subscription   = data.azurerm_client_config.this.subscription_id
      resource_group = local.resource_group
      scale_set      = azurerm_linux_virtual_machine_scale_set.this[name].name
    }
  }

  # Voters need the role until a deployment has emptied its scale set.
  depends_on = [azurerm_role_assignment.scaler]
}

output "resource_group_name" {
  description = "The resource group that has all of this region."
  value       = local.resource_group
}

output "virtual_network_id" {
  description = "The virtual network, for a VPN or a peering with other regions."
  value       = local.network.virtual_network_id
}

output "usage_bucket" {
  description = "Where edges export usage records. Pass it to the other regions of this cloud."
  value       = local.usage_bucket
}

output "weights_bucket" {
  description = "The container `weights` that agents and voters may read. Pass it to the other regions on Azure."
  value       = local.weights_bucket
}

output "store" {
  description = "With `store`, the URL for `rhumb region set --store`."
  value       = var.store ? "az://${azurerm_storage_container.store[0].name}?account=${azurerm_storage_account.store[0].name}" : null

  # Edges use a store as soon as their region names it.
  depends_on = [azurerm_role_assignment.store]
}

output "storage_account_name" {
  description = "The account that has this region's containers, such as `usage` and `backups`."
  value       = azurerm_storage_account.this.name
}

output "security_group_names" {
  description = "By kind of host, for rules of your own, such as from edges to your servers. Give those a priority below 1000."
  value       = { for kind, it in azurerm_network_security_group.this : kind => it.name }
}

output "principal_ids" {
  description = "The managed identities by kind of host, for roles of your own."
  value       = { for kind, it in azurerm_user_assigned_identity.this : kind => it.principal_id }
}
