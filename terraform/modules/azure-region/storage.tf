resource "azurerm_key_vault" "this" {
  location                   = var.region
  resource_group_name        = local.resource_group
  name                       = local.unique_name
  tenant_id                  = data.azurerm_client_config.this.tenant_id
  sku_name                   = "standard"
  rbac_authorization_enabled = true
  # Disks and storage accounts accept no key without it.
  purge_protection_enabled   = true
  soft_delete_retention_days = 30
  tags                       = local.tags

  depends_on = [azurerm_role_assignment.deployer, azurerm_role_assignment.encryption]
}

resource "azurerm_key_vault_key" "this" {
  key_vault_id = azurerm_key_vault.this.id
  name         = "encryption"
  key_type     = "RSA"
  key_size     = 3072
  key_opts     = ["wrapKey", "unwrapKey"]
  tags         = local.tags

  rotation_policy {
    automatic {
      time_after_creation = "P1Y"
    }
  }
}

# Azure creates no machine without a password or an SSH key. This one stays in the vault and cannot sign.
resource "azurerm_key_vault_key" "ssh" {
  key_vault_id = azurerm_key_vault.this.id
  name         = "unusable-ssh"
  key_type     = "RSA"
  key_size     = 3072
  key_opts     = ["verify"]
  tags         = local.tags
}

resource "azurerm_disk_encryption_set" "this" {
  location                  = var.region
  resource_group_name       = local.resource_group
  name                      = var.name
  key_vault_key_id          = azurerm_key_vault_key.this.versionless_id
  auto_key_rotation_enabled = true
  tags                      = local.tags

  identity {
    type         = "UserAssigned"
    identity_ids = [azurerm_user_assigned_identity.encryption.id]
  }
}

resource "azurerm_storage_account" "this" {
  location                        = var.region
  resource_group_name             = local.resource_group
  name                            = local.unique_name
  account_tier                    = "Standard"
  account_replication_type        = "ZRS"
  allow_nested_items_to_be_public = false
  local_user_enabled              = false
  default_to_oauth_authentication = true
  # The provider always copies the account's keys into the state. With this, Azure rejects them.
  shared_access_key_enabled = false
  tags                      = local.tags

  identity {
    type         = "UserAssigned"
    identity_ids = [azurerm_user_assigned_identity.encryption.id]
  }

  # Voters may delete old backups, and edges could overwrite usage. Neither can destroy what is kept here.
  blob_properties {
    delete_retention_policy {
      days = 30
    }

    container_delete_retention_policy {
      days = 30
    }
  }

  customer_managed_key {
    key_vault_key_id          = azurerm_key_vault_key.this.versionless_id
    user_assigned_identity_id = azurerm_user_assigned_identity.encryption.id
  }
}

resource "azurerm_storage_container" "this" {
  for_each = toset(concat(["packages", "usage", "backups"], var.weights_bucket == null ? ["weights"] : []))

  storage_account_id = azurerm_storage_account.this.id
  name               = each.key
}

# A store must really erase, and soft delete applies to a whole account. So it has an account of its own.
resource "azurerm_storage_account" "store" {
  count = var.store ? 1 : 0

  location                        = var.region
  resource_group_name             = local.resource_group
  name                            = substr(replace("${var.name}s${terraform_data.unique.id}", "-", ""), 0, 24)
  account_tier                    = "Standard"
  account_replication_type        = "ZRS"
  allow_nested_items_to_be_public = false
  local_user_enabled              = false
  default_to_oauth_authentication = true
  shared_access_key_enabled       = false
  tags                            = local.tags

  identity {
    type         = "UserAssigned"
    identity_ids = [azurerm_user_assigned_identity.encryption.id]
  }

  # With this block, an apply also turns off soft delete that was turned on elsewhere.
  blob_properties {
    versioning_enabled = false
  }

  customer_managed_key {
    key_vault_key_id          = azurerm_key_vault_key.this.versionless_id
    user_assigned_identity_id = azurerm_user_assigned_identity.encryption.id
  }
}

resource "azurerm_storage_container" "store" {
  count = var.store ? 1 : 0

  storage_account_id = azurerm_storage_account.store[0].id
  name               = "store"
}

# Each region has the package source, so that its hosts can start while another region is down.
resource "azurerm_storage_blob" "package" {
  for_each = var.cluster.packages.files

  storage_account_name   = azurerm_storage_account.this.name
  storage_container_name = azurerm_storage_container.this["packages"].name
  name                   = each.key
  type                   = "Block"
  source                 = "${var.cluster.packages.directory}/${each.key}"
  content_md5            = filemd5("${var.cluster.packages.directory}/${each.key}")
}

resource "azurerm_storage_blob" "index" {
  for_each = var.cluster.packages.index

  storage_account_name   = azurerm_storage_account.this.name
  storage_container_name = azurerm_storage_container.this["packages"].name
  name                   = each.key
  type                   = "Block"
  source_content         = each.value

  depends_on = [azurerm_storage_blob.package]
}

locals {
  usage_bucket = var.usage_bucket != null ? var.usage_bucket : {
    account      = azurerm_storage_account.this.name
    container_id = azurerm_storage_container.this["usage"].id
  }

  weights_bucket = var.weights_bucket != null ? var.weights_bucket : {
    account      = azurerm_storage_account.this.name
    container_id = azurerm_storage_container.this["weights"].id
  }
}
