# Hosts have roles only on single secrets and containers.
locals {
  secret_readers = merge(
    { for host in keys(local.voters) : host => "voter" },
    { for name in keys(var.agent_groups) : name => "agent" },
    { edge = "edge" },
  )
}

resource "azurerm_user_assigned_identity" "this" {
  for_each = local.kinds

  location            = var.region
  resource_group_name = local.resource_group
  name                = "${var.name}-${each.key}"
  tags                = local.tags
}

# The role assignments of voters and of groups are two resources, because the secrets of groups may have to wait for the
# voters.
resource "azurerm_role_assignment" "voter_secret" {
  for_each = local.voters

  scope                = azurerm_key_vault_secret.voter[each.key].resource_versionless_id
  role_definition_name = "Key Vault Secrets User"
  principal_id         = azurerm_user_assigned_identity.this["voter"].principal_id
  # With the type, Azure accepts an identity that its directory has not yet replicated.
  principal_type = "ServicePrincipal"
}

resource "azurerm_role_assignment" "group_secret" {
  for_each = local.group_names

  scope                = azurerm_key_vault_secret.group[each.key].resource_versionless_id
  role_definition_name = "Key Vault Secrets User"
  principal_id         = azurerm_user_assigned_identity.this[local.secret_readers[each.key]].principal_id
  principal_type       = "ServicePrincipal"
}

resource "azurerm_role_assignment" "packages" {
  for_each = local.kinds

  scope                = azurerm_storage_container.this["packages"].id
  role_definition_name = "Storage Blob Data Reader"
  principal_id         = azurerm_user_assigned_identity.this[each.key].principal_id
  principal_type       = "ServicePrincipal"
}

resource "azurerm_role_assignment" "weights" {
  scope                = local.weights_bucket.container_id
  role_definition_name = "Storage Blob Data Reader"
  principal_id         = azurerm_user_assigned_identity.this["agent"].principal_id
  principal_type       = "ServicePrincipal"
}

# Disks and the storage account use the key as this identity. No host has it.
resource "azurerm_user_assigned_identity" "encryption" {
  location            = var.region
  resource_group_name = local.resource_group
  name                = "${var.name}-encryption"
  tags                = local.tags
}

# A role can take minutes to work. These are on the resource group, so that they can precede the vault.
resource "azurerm_role_assignment" "encryption" {
  scope                = azurerm_resource_group.this.id
  role_definition_name = "Key Vault Crypto Service Encryption User"
  principal_id         = azurerm_user_assigned_identity.encryption.principal_id
  principal_type       = "ServicePrincipal"
}

# Even the owner of a subscription has no access to data.
resource "azurerm_role_assignment" "deployer" {
  for_each = toset(["Key Vault Crypto Officer", "Key Vault Secrets Officer", "Storage Blob Data Contributor"])

  scope                = azurerm_resource_group.this.id
  role_definition_name = each.key
  principal_id         = coalesce(var.deployer_id, data.azurerm_client_config.this.object_id)
}
