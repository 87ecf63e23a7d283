# Hosts have roles only on single secrets, containers and scale sets.
locals {
  secret_readers = merge(
    { for host in keys(local.voters) : host => "voter" },
    { for name in keys(var.agent_groups) : name => "agent" },
    { edge = "edge" },
  )

  kind_of_role = { control-plane = "voter", dns = "voter", edge = "edge", region-agent = "agent" }
  # The IDs of new secrets are unknown until the apply, so they cannot be keys.
  your_secrets = merge([
    for role, secrets in var.secrets : { for name, id in secrets : "${role} ${name}" => { kind = local.kind_of_role[role], id = id } }
  ]...)

  # Any voter may be the leader, which scales all regions.
  all_voters = merge(
    var.other_voters,
    { for it in var.voters.count > 0 ? [var.region] : [] : it => azurerm_user_assigned_identity.this["voter"].principal_id },
  )

  blobs           = "Microsoft.Storage/storageAccounts/blobServices/containers/blobs"
  adapter_actions = [for it in ["read", "write", "delete"] : "${local.blobs}/${it}"]

  # What each kind of host may do with the files of jobs. `read` also lists.
  job_verbs = { agent = ["read", "write", "delete"], voter = ["read", "write"] }
  # A job keeps its files in the store of its own region. Voters run `rhumb job run --input` and `rhumb job fetch`.
  job_users = merge(
    { agent = { kind = "agent", id = azurerm_user_assigned_identity.this["agent"].principal_id } },
    { for region, id in local.all_voters : "voter ${region}" => { kind = "voter", id = id } },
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

resource "azurerm_role_assignment" "your_secret" {
  for_each = local.your_secrets

  scope                = each.value.id
  role_definition_name = "Key Vault Secrets User"
  principal_id         = azurerm_user_assigned_identity.this[each.value.kind].principal_id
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

# On a voter, `rhumb model add` reads weights, and `rhumb usage reconcile` reads usage. Backups are deleted in batches,
# which needs the Contributor's right to write the container.
resource "azurerm_role_assignment" "voter" {
  for_each = { backups = "Storage Blob Data Contributor", usage = "Storage Blob Data Reader", weights = "Storage Blob Data Reader" }

  scope                = { backups = azurerm_storage_container.this["backups"].id, usage = local.usage_bucket.container_id, weights = local.weights_bucket.container_id }[each.key]
  role_definition_name = each.value
  principal_id         = azurerm_user_assigned_identity.this["voter"].principal_id
  principal_type       = "ServicePrincipal"
}

# The leader writes to the container of its own region, so the newest backup may be in any.
resource "azurerm_role_assignment" "backups" {
  for_each = var.other_voters

  scope                = azurerm_storage_container.this["backups"].id
  role_definition_name = "Storage Blob Data Reader"
  principal_id         = each.value
  principal_type       = "ServicePrincipal"
}

# Each of Azure's own roles that may write a blob may also read and delete all others.
resource "azurerm_role_definition" "usage" {
  # The resource group of the container, which may be another region's.
  scope = regex("^(.+)/providers/", local.usage_bucket.container_id)[0]
  name  = "Rhumb usage writer ${local.unique_name}"

  permissions {
    data_actions = ["Microsoft.Storage/storageAccounts/blobServices/containers/blobs/write"]
  }
}

resource "azurerm_role_assignment" "usage" {
  scope              = local.usage_bucket.container_id
  role_definition_id = azurerm_role_definition.usage.role_definition_resource_id
  principal_id       = azurerm_user_assigned_identity.this["edge"].principal_id
  principal_type     = "ServicePrincipal"
}

# Like backups, files are deleted in batches, which needs this role.
resource "azurerm_role_assignment" "store" {
  for_each = var.store ? merge(var.other_edges, { (var.region) = azurerm_user_assigned_identity.this["edge"].principal_id }) : {}

  scope                = azurerm_storage_container.store[0].id
  role_definition_name = "Storage Blob Data Contributor"
  principal_id         = each.value
  principal_type       = "ServicePrincipal"
}

# An adapter is kept in one of its tenant's regions, and served in all of them. Search replicas read the vectors of their
# own region; an identity can have the role only once.
resource "azurerm_role_assignment" "adapters" {
  for_each = var.store ? merge(var.other_agents, { (var.region) = azurerm_user_assigned_identity.this["agent"].principal_id }) : {}

  scope                = azurerm_storage_container.store[0].id
  role_definition_name = "Storage Blob Data Reader"
  principal_id         = each.value
  principal_type       = "ServicePrincipal"

  condition_version = "2.0"
  condition = join(" OR ", concat(
    ["(!(ActionMatches{'Microsoft.Storage/storageAccounts/blobServices/containers/blobs/read'}))"],
    [
      for prefix in concat(["rhumb-adapters/"], each.key == var.region ? ["rhumb-vectors/"] : []) :
      "(@Resource[Microsoft.Storage/storageAccounts/blobServices/containers/blobs:path] StringStartsWith '${prefix}')"
    ],
  ))
}

# For `rhumb model adapter add` and `remove` on a voter. The Contributor could also delete the whole container.
resource "azurerm_role_definition" "adapter_writer" {
  count = var.store ? 1 : 0

  scope = azurerm_resource_group.this.id
  name  = "Rhumb adapter writer ${local.unique_name}"

  permissions {
    # Blobs are deleted in batches, which needs this action.
    actions      = ["Microsoft.Storage/storageAccounts/blobServices/containers/write"]
    data_actions = local.adapter_actions
  }
}

resource "azurerm_role_assignment" "adapter_writers" {
  for_each = var.store ? local.all_voters : {}

  scope              = azurerm_storage_container.store[0].id
  role_definition_id = azurerm_role_definition.adapter_writer[0].role_definition_resource_id
  principal_id       = each.value
  principal_type     = "ServicePrincipal"

  condition_version = "2.0"
  condition = join(" OR ", [
    "(${join(" AND ", [for it in local.adapter_actions : "!(ActionMatches{'${it}'})"])})",
    "(@Resource[Microsoft.Storage/storageAccounts/blobServices/containers/blobs:path] StringStartsWith 'rhumb-adapters/')",
  ])
}

# Jobs have roles of their own, because an identity can have a role only once on the container.
resource "azurerm_role_definition" "jobs" {
  for_each = { for kind, verbs in local.job_verbs : kind => verbs if var.store }

  scope = azurerm_resource_group.this.id
  name  = "Rhumb jobs ${each.key} ${local.unique_name}"

  permissions {
    # Blobs are deleted in batches, which needs this action.
    actions      = contains(each.value, "delete") ? ["Microsoft.Storage/storageAccounts/blobServices/containers/write"] : []
    data_actions = [for it in each.value : "${local.blobs}/${it}"]
  }
}

resource "azurerm_role_assignment" "jobs" {
  for_each = { for name, user in local.job_users : name => user if var.store }

  scope              = azurerm_storage_container.store[0].id
  role_definition_id = azurerm_role_definition.jobs[each.value.kind].role_definition_resource_id
  principal_id       = each.value.id
  principal_type     = "ServicePrincipal"

  # A list has a prefix and no path, and every other call has a path and no prefix. So each needs its own clause.
  condition_version = "2.0"
  condition = join(" AND ", [
    format(
      "((%s) OR (@Resource[${local.blobs}:path] StringStartsWith 'rhumb-jobs/'))",
      join(" AND ", [
        for it in local.job_verbs[each.value.kind] :
        "!(ActionMatches{'${local.blobs}/${it}'}${it == "read" ? " AND NOT SubOperationMatches{'Blob.List'}" : ""})"
      ]),
    ),
    format(
      "((%s) OR (@Request[${local.blobs}:prefix] StringStartsWith 'rhumb-jobs/'))",
      "!(ActionMatches{'${local.blobs}/read'} AND SubOperationMatches{'Blob.List'})",
    ),
  ])
}

resource "azurerm_role_definition" "scaler" {
  count = length(local.scaled_groups) > 0 ? 1 : 0

  scope = azurerm_resource_group.this.id
  name  = "Rhumb scaler ${local.unique_name}"

  permissions {
    actions = [
      "Microsoft.Compute/virtualMachineScaleSets/read",
      "Microsoft.Compute/virtualMachineScaleSets/write",
      # It deletes instances. `delete` would delete the scale set.
      "Microsoft.Compute/virtualMachineScaleSets/delete/action",
      "Microsoft.Compute/virtualMachineScaleSets/instanceView/read",
      "Microsoft.Compute/virtualMachineScaleSets/virtualMachines/read",
      "Microsoft.Compute/virtualMachineScaleSets/virtualMachines/instanceView/read",
      # `rhumb doctor` reads the role, because it cannot try a write without harm.
      "Microsoft.Authorization/permissions/read",
    ]
  }
}

resource "azurerm_role_assignment" "scaler" {
  for_each = { for pair in setproduct(local.scaled_groups, keys(local.all_voters)) : join(" ", pair) => pair }

  scope              = azurerm_linux_virtual_machine_scale_set.this[each.value[0]].id
  role_definition_id = azurerm_role_definition.scaler[0].role_definition_resource_id
  principal_id       = local.all_voters[each.value[1]]
  principal_type     = "ServicePrincipal"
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
