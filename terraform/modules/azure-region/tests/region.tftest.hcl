mock_provider "azurerm" {
  mock_data "azurerm_location" {
    defaults = { zone_mappings = [for zone in ["2", "3", "1"] : { logical_zone = zone, physical_zone = "" }] }
  }

  mock_data "azurerm_client_config" {
    defaults = { tenant_id = "00000000-0000-0000-0000-000000000000", subscription_id = "0" }
  }

  # The provider rejects IDs that are not well-formed.
  mock_resource "azurerm_resource_group" {
    defaults = { id = "/subscriptions/0/resourceGroups/g" }
  }

  mock_resource "azurerm_virtual_network" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/virtualNetworks/n" }
  }

  mock_resource "azurerm_subnet" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/virtualNetworks/n/subnets/s" }
  }

  mock_resource "azurerm_nat_gateway" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/natGateways/n" }
  }

  mock_resource "azurerm_public_ip" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/publicIPAddresses/a" }
  }

  mock_resource "azurerm_network_security_group" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/networkSecurityGroups/g" }
  }

  mock_resource "azurerm_application_security_group" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/applicationSecurityGroups/agents" }
  }

  mock_resource "azurerm_network_interface" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/networkInterfaces/i" }
  }

  mock_resource "azurerm_lb" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/loadBalancers/b" }
  }

  mock_resource "azurerm_lb_backend_address_pool" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/loadBalancers/b/backendAddressPools/p" }
  }

  mock_resource "azurerm_lb_probe" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/loadBalancers/b/probes/p" }
  }

  mock_resource "azurerm_user_assigned_identity" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.ManagedIdentity/userAssignedIdentities/i" }
  }

  mock_resource "azurerm_key_vault" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.KeyVault/vaults/v" }
  }

  mock_resource "azurerm_key_vault_key" {
    defaults = {
      versionless_id     = "https://v.vault.azure.net/keys/k"
      public_key_openssh = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
    }
  }

  mock_resource "azurerm_key_vault_secret" {
    defaults = { resource_versionless_id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.KeyVault/vaults/v/secrets/voter" }
  }

  mock_resource "azurerm_storage_account" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Storage/storageAccounts/a" }
  }

  mock_resource "azurerm_storage_container" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Storage/storageAccounts/a/blobServices/default/containers/c" }
  }

  mock_resource "azurerm_disk_encryption_set" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Compute/diskEncryptionSets/s" }
  }

  mock_resource "azurerm_managed_disk" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Compute/disks/d" }
  }

  mock_resource "azurerm_linux_virtual_machine" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Compute/virtualMachines/m" }
  }

  mock_resource "azurerm_linux_virtual_machine_scale_set" {
    defaults = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Compute/virtualMachineScaleSets/s" }
  }
}

provider "rhumb" {
  secret = "only for this test, but long enough"
}

# There is no cluster to register them.
override_resource {
  target = module.group["edge"].rhumb_join_token.this
}

override_resource {
  target = module.group["gpus"].rhumb_join_token.this
}

override_resource {
  target = module.group["scaled"].rhumb_join_token.this
}

override_resource {
  target = azurerm_linux_virtual_machine_scale_set.this["scaled"]
  values = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Compute/virtualMachineScaleSets/scaled" }
}

override_resource {
  target = azurerm_storage_container.this["usage"]
  values = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Storage/storageAccounts/a/blobServices/default/containers/usage" }
}

override_resource {
  target = azurerm_storage_container.this["weights"]
  values = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Storage/storageAccounts/a/blobServices/default/containers/weights" }
}

override_resource {
  target = azurerm_storage_container.this["backups"]
  values = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Storage/storageAccounts/a/blobServices/default/containers/backups" }
}

override_resource {
  target = azurerm_key_vault_secret.group["scaled"]
  values = { resource_versionless_id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.KeyVault/vaults/v/secrets/scaled" }
}

override_resource {
  target = azurerm_key_vault_secret.group["edge"]
  values = { resource_versionless_id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.KeyVault/vaults/v/secrets/edge" }
}

override_resource {
  target = azurerm_key_vault_secret.group["gpus"]
  values = { resource_versionless_id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.KeyVault/vaults/v/secrets/gpus" }
}

variables {
  region       = "centralus"
  cidr_block   = "10.2.0.0/16"
  voters       = { count = 3 }
  agent_groups = { gpus = { size = 2, zones = ["1", "3"] }, scaled = { max_size = 8, spot = true } }
  other_voters = { westeurope = "11111111-1111-1111-1111-111111111111" }
  secrets = {
    region-agent  = { HF_TOKEN = "/subscriptions/0/resourceGroups/g/providers/Microsoft.KeyVault/vaults/yours/secrets/hub" }
    edge          = { RHUMB_SECRET_VLLM = "/subscriptions/0/resourceGroups/g/providers/Microsoft.KeyVault/vaults/yours/secrets/vllm" }
    control-plane = { RHUMB_OIDC_CLIENT_SECRET = "/subscriptions/0/resourceGroups/g/providers/Microsoft.KeyVault/vaults/yours/secrets/login" }
  }
  outbound          = { vllm = { cidr_block = "10.9.0.0/24", port = 8000 } }
  backup_recipients = ["age1${join("", [for i in range(58) : "q"])}"]
  cluster_id        = "1"
  cluster = {
    version          = "0.1.0"
    ca_certificate   = file("../host/tests/ca.pem")
    voters           = [for i in range(3) : { region = "r${i}", zone = "a", host = "v", roles = ["control-plane"], serial = 0, address = "10.${i}.0.4" }]
    cidr_blocks      = { centralus = "10.2.0.0/16", us-east-1 = "10.1.0.0/16" }
    egress_addresses = ["198.51.100.9"]
    packages         = { key = "", directory = "files", files = { "azure.py" = "" }, index = { Packages = "p", InRelease = "r" } }
  }
}

run "a_network_of_yours_without_voters_and_with_few_clients" {
  command = plan

  variables {
    network            = { virtual_network_id = "n", subnet_id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Network/virtualNetworks/n/subnets/s" }
    voters             = { count = 0 }
    client_cidr_blocks = ["192.0.2.0/24"]
    weights_bucket     = { account = "theirs", container_id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Storage/storageAccounts/theirs/blobServices/default/containers/weights" }
    usage_bucket       = { account = "shared", container_id = "/subscriptions/0/resourceGroups/far/providers/Microsoft.Storage/storageAccounts/shared/blobServices/default/containers/usage" }
    edges              = { settings = { "edge.drain_seconds" = 3600 } }
  }

  assert {
    condition     = length(azurerm_virtual_network.this) + length(azurerm_nat_gateway.this) == 0 && keys(azurerm_storage_container.this) == ["backups", "packages", "usage"]
    error_message = "It makes a network or a container although there is one."
  }

  assert {
    condition = toset(flatten([
      for it in azurerm_network_security_rule.allow : it.source_address_prefixes if contains(it.destination_port_ranges, "8443") && it.direction == "Inbound" && it.source_address_prefix != "AzureLoadBalancer"
    ])) == toset(["192.0.2.0/24", "198.51.100.9/32", "10.1.0.0/16", "10.2.0.0/16"])
    error_message = "Only clients, the cluster's own checks and its private networks may reach the edges."
  }

  assert {
    condition     = length(output.api_addresses) == 0 && keys(azurerm_lb_rule.this) == ["edge"]
    error_message = "Without voters, there is no admin API and no name server."
  }

  assert {
    condition     = azurerm_role_assignment.voter["weights"].scope == var.weights_bucket.container_id && keys(azurerm_role_assignment.scaler) == ["scaled westeurope"]
    error_message = "Voters must read the weights where they are, and only voters that exist may scale."
  }

  assert {
    condition = (
      azurerm_role_assignment.usage.scope == var.usage_bucket.container_id && azurerm_role_definition.usage.scope == "/subscriptions/0/resourceGroups/far" &&
      local.environments.edge.AZURE_STORAGE_ACCOUNT_NAME == "shared"
    )
    error_message = "Edges must export to the container that all regions share."
  }

  assert {
    condition     = azurerm_linux_virtual_machine_scale_set.this["edge"].termination_notification[0].timeout == "PT15M"
    error_message = "A longer drain must get the most time that Azure allows."
  }
}

run "fewer_zones_than_asked_for_are_rejected" {
  command = plan

  override_data {
    target = data.azurerm_location.this
    values = { zone_mappings = [] }
  }

  expect_failures = [data.azurerm_location.this]
}

run "bad_input_is_rejected" {
  command = plan

  variables {
    region               = "Central US"
    cidr_block           = "10.2.0.0/28"
    operator_cidr_blocks = ["203.0.113.7"]
    voters               = { instance_type = "Standard_D2s_v6" }
    agent_groups         = { gpus = { size = 1, zones = ["a"] } }
    image                = "Ubuntu2404"
  }

  expect_failures = [var.region, var.cidr_block, var.operator_cidr_blocks, var.voters, var.agent_groups, var.image]
}

run "what_azure_or_a_host_would_reject_later_is_rejected_now" {
  command = plan

  variables {
    network             = { virtual_network_id = "n", subnet_id = "s", egress_addresses = ["203.0.113.9/32"] }
    client_cidr_blocks  = ["10.0.0.0/8", "10.1.0.0/16"]
    metrics_cidr_blocks = ["10.9.0.0/33"]
    voters              = { disk_gib = 0 }
    edges               = { settings = { idle_seconds = 900 } }
    agent_groups        = { gpus = {} }
    secrets             = { region-agent = { HF_TOKEN = "https://yours.vault.azure.net/secrets/hub" } }
    backup_recipients   = ["AGE-SECRET-KEY-1"]
    other_voters        = { eu = "rhumb-voter" }
    weights_bucket      = { account = "https://theirs.blob.core.windows.net", container_id = "weights" }
    deployer_id         = "ada@example.com"
    outbound            = { vllm = { cidr_block = "10.9.0.7", port = 8000 } }
    token_serial        = -1
    tags                = { "team/name" = "ML" }
  }

  expect_failures = [
    var.network, var.client_cidr_blocks, var.metrics_cidr_blocks, var.voters, var.edges, var.agent_groups,
    var.secrets, var.backup_recipients, var.other_voters, var.weights_bucket, var.deployer_id, var.tags, var.outbound, var.token_serial,
  ]
}

run "a_region" {
  assert {
    condition = toset(flatten([
      for it in azurerm_network_security_rule.allow : formatlist("${it.network_security_group_name} ${it.protocol}/%s", it.destination_port_ranges)
      if it.direction == "Inbound" && (it.source_address_prefix == "*" || try(contains(it.source_address_prefixes, "0.0.0.0/0"), false))
    ])) == toset(["rhumb-edge Tcp/8443", "rhumb-voter Tcp/53", "rhumb-voter Udp/53"])
    error_message = "Only edges and name servers may be open to the world."
  }

  assert {
    condition = toset([
      for it in azurerm_network_security_rule.deny : it.network_security_group_name if it.direction == "Inbound" && it.access == "Deny"
    ]) == toset(["rhumb-voter", "rhumb-edge", "rhumb-agent"])
    error_message = "All else must be denied, or SSH is open to the virtual network."
  }

  assert {
    condition = toset(flatten([
      for kind, identity in azurerm_user_assigned_identity.this : [
        for it in merge(azurerm_role_assignment.voter_secret, azurerm_role_assignment.group_secret) :
        "${basename(it.scope)} ${kind}" if it.principal_id == identity.principal_id
      ]
    ])) == toset(["voter voter", "edge edge", "gpus agent", "scaled agent"])
    error_message = "Each kind of host may read only its own secrets. Those of voters have the CA's key."
  }

  assert {
    condition     = alltrue([for it in merge(azurerm_key_vault_secret.voter, azurerm_key_vault_secret.group) : it.value == null])
    error_message = "A secret is in the state."
  }

  assert {
    condition     = !azurerm_storage_account.this.shared_access_key_enabled
    error_message = "The keys of the storage account are in the state, so they must not work."
  }

  assert {
    condition = (
      [for it in output.region.voters : it.zone] == ["zone-1", "zone-2", "zone-3"] &&
      azurerm_linux_virtual_machine.voter["voter-2"].zone == "2" && length(azurerm_linux_virtual_machine_scale_set.this["edge"].zones) == 3
    )
    error_message = "Voters and edges must be spread over the zones."
  }

  assert {
    condition     = azurerm_linux_virtual_machine_scale_set.this["gpus"].zones == toset(["1", "3"])
    error_message = "A group may only use the zones that it names."
  }

  assert {
    condition = (
      length(azurerm_linux_virtual_machine_scale_set.this["gpus"].termination_notification) == 1 &&
      strcontains(module.group["gpus"].user_data, "rhumb-drain.service") && strcontains(module.group["scaled"].user_data, "TimeoutStopSec=20s")
    )
    error_message = "Hosts must get notice, and drain."
  }

  assert {
    condition = alltrue([for seconds in [
      60 * azurerm_public_ip.balancer.idle_timeout_in_minutes,
      60 * azurerm_lb_rule.this["edge"].idle_timeout_in_minutes,
      60 * azurerm_nat_gateway.this[0].idle_timeout_in_minutes,
      60 * azurerm_virtual_network.this[0].flow_timeout_in_minutes,
      local.groups.edge.settings["edge.drain_seconds"],
      local.stop_seconds.edge - local.groups.edge.settings["edge.notice_seconds"],
      60 * regex("[0-9]+", azurerm_linux_virtual_machine_scale_set.this["edge"].termination_notification[0].timeout) - local.groups.edge.settings["edge.notice_seconds"],
    ] : seconds > 590])
    error_message = "An edge waits 590 s for a response. No box on its way and no drain may cut that short."
  }

  assert {
    condition = (
      toset(flatten([
        for kind, identity in azurerm_user_assigned_identity.this :
        [for it in azurerm_role_assignment.your_secret : "${basename(it.scope)} ${kind}" if it.principal_id == identity.principal_id]
      ])) == toset(["hub agent", "vllm edge", "login voter"]) &&
      strcontains(module.group["gpus"].user_data, "https://yours.vault.azure.net/secrets/hub") &&
      strcontains(module.voter["voter-1"].user_data, "secrets/login") && !strcontains(module.group["edge"].user_data, "secrets/hub")
    )
    error_message = "Each role must get your secrets for it, and no others."
  }

  assert {
    condition = (
      alltrue([for it in azurerm_network_security_rule.engines : basename(one(it.source_application_security_group_ids)) == "agents" && it.destination_port_range == "1024-65535"]) &&
      [for name, it in azurerm_linux_virtual_machine_scale_set.this : name if it.network_interface[0].ip_configuration[0].application_security_group_ids != null] == ["gpus", "scaled"]
    )
    error_message = "Agents must reach each other on the ports of engines, and nobody else may."
  }

  assert {
    condition = toset([
      for it in azurerm_network_security_rule.yours : "${it.network_security_group_name} ${it.destination_address_prefix}:${it.destination_port_range}"
      if it.priority < azurerm_network_security_rule.deny["edge Outbound"].priority
    ]) == toset(["rhumb-edge 10.9.0.0/24:8000", "rhumb-voter 10.9.0.0/24:8000"])
    error_message = "Edges must reach an added server, and so must `rhumb node add` on a voter."
  }

  assert {
    condition = length(setsubtract(["Tcp/8443", "Tcp/53", "Udp/53"], flatten([
      for it in azurerm_network_security_rule.allow : formatlist("${it.protocol}/%s", it.destination_port_ranges)
      if it.direction == "Outbound" && it.network_security_group_name == "rhumb-voter"
    ]))) == 0
    error_message = "Commands on a voter must reach edges and name servers."
  }

  assert {
    condition = alltrue([
      strcontains(module.group["edge"].user_data, "az://usage/rhumb"),
      strcontains(module.voter["voter-1"].user_data, "az://backups/rhumb"),
      strcontains(module.group["edge"].user_data, "AZURE_STORAGE_ACCOUNT_NAME") && local.environments.edge.AZURE_STORAGE_ACCOUNT_NAME == output.storage_account_name,
      strcontains(module.voter["voter-1"].user_data, "AZURE_CLIENT_ID") && local.environments.voter.AZURE_CLIENT_ID == azurerm_user_assigned_identity.this["voter"].client_id,
      basename(azurerm_role_assignment.usage.scope) == "usage" && azurerm_role_assignment.usage.principal_id == output.principal_ids.edge,
      azurerm_storage_account.this.blob_properties[0].delete_retention_policy[0].days == 30,
    ])
    error_message = "Edges must export usage, and voters take backups, to containers that they may write but not empty for good."
  }

  assert {
    condition = (
      output.scalers == { scaled = { kind = "azure", subscription = "0", resource_group = "rhumb-centralus", scale_set = "rhumb-scaled" } } &&
      toset([for it in azurerm_role_assignment.scaler : "${basename(it.scope)} ${it.principal_id}"]) ==
      toset(formatlist("scaled %s", [output.principal_ids.voter, var.other_voters.westeurope])) &&
      keys(azurerm_monitor_autoscale_setting.this) == ["edge", "gpus"] && azurerm_linux_virtual_machine_scale_set.this["scaled"].instances == 0
    )
    error_message = "The size of a scaled group must be up to the voters of all regions, and not to Azure."
  }

  assert {
    condition = {
      for name, it in module.group : name =>
      jsondecode(one([for file in yamldecode(it.user_data).write_files : file.content if file.path == "/etc/rhumb-boot.json"])).commands.name != null
    } == { edge = false, gpus = false, scaled = true }
    error_message = "Hosts that the scaler must recognise join under the id of their machine, and the others keep their names."
  }
}

run "changes_leave_voters_alone" {
  command = plan

  variables {
    image  = "Debian:debian-13:13-gen2:latest"
    voters = { count = 3, instance_type = "Standard_D4s_v5", disk_gib = 99, settings = { "dns.responses_per_second" = 9 } }
  }

  # One attribute at a time: Terraform crashes when a failed assertion prints a whole instance.
  assert {
    condition = alltrue([
      azurerm_linux_virtual_machine.voter["voter-1"].size == "Standard_D2s_v5",
      azurerm_linux_virtual_machine.voter["voter-1"].source_image_reference[0].publisher == "Canonical",
      azurerm_linux_virtual_machine.voter["voter-1"].custom_data != base64gzip(module.voter["voter-1"].user_data),
      azurerm_managed_disk.voter["voter-1"].disk_size_gb == 50,
    ])
    error_message = "Terraform would restart or replace voters."
  }
}

run "a_spot_group_beside_one_on_demand" {
  command = plan

  variables {
    agent_groups = { gpus = { size = 2, zones = ["1", "3"] }, scaled = { max_size = 8 }, scaled-spot = { max_size = 8, spot = true } }
  }

  assert {
    condition = output.scalers == {
      scaled      = { kind = "azure", subscription = "0", resource_group = "rhumb-centralus", scale_set = "rhumb-scaled" }
      scaled-spot = { kind = "azure", subscription = "0", resource_group = "rhumb-centralus", scale_set = "rhumb-scaled-spot" }
    }
    error_message = "Each placement needs a group of its own, and a version's `target` finds that of a kind as TARGET-KIND."
  }

  assert {
    condition = {
      for name, it in azurerm_linux_virtual_machine_scale_set.this : name => it.priority
    } == { edge = "Regular", gpus = "Regular", scaled = "Regular", scaled-spot = "Spot" }
    error_message = "Only the spot group may have spot instances."
  }

  assert {
    condition     = azurerm_linux_virtual_machine_scale_set.this["scaled-spot"].eviction_policy == "Delete"
    error_message = "An evicted instance that is only deallocated keeps its disk and its part of the quota."
  }

  assert {
    condition = (
      !anytrue(azurerm_linux_virtual_machine_scale_set.this["scaled-spot"].spot_restore[*].enabled) &&
      keys(azurerm_monitor_autoscale_setting.this) == ["edge", "gpus"]
    )
    error_message = "Azure must not bring back instances that Rhumb has already replaced."
  }

  assert {
    condition     = keys(azurerm_role_assignment.scaler) == ["scaled centralus", "scaled westeurope", "scaled-spot centralus", "scaled-spot westeurope"]
    error_message = "The voters of all regions must be able to scale both groups."
  }
}

# tests/terraform/planned.py reads the resources of this run, to hold them against `rhumb host requirements`.
run "a_store" {
  variables {
    store                = true
    operator_cidr_blocks = ["203.0.113.0/24"]
    metrics_cidr_blocks  = ["10.8.0.0/24"]
    other_edges          = { westeurope = "22222222-2222-2222-2222-222222222222" }
    other_agents         = { westeurope = "33333333-3333-3333-3333-333333333333" }
  }

  override_resource {
    target = azurerm_storage_container.store[0]
    values = { id = "/subscriptions/0/resourceGroups/g/providers/Microsoft.Storage/storageAccounts/s/blobServices/default/containers/store" }
  }

  assert {
    condition     = run.a_region.store == null && output.store == "az://store?account=${azurerm_storage_account.store[0].name}"
    error_message = "There must be a store only on request."
  }

  assert {
    condition = azurerm_storage_account.store[0].name != output.storage_account_name && alltrue([
      for it in azurerm_storage_account.store[0].blob_properties :
      !it.versioning_enabled && length(it.delete_retention_policy) + length(it.container_delete_retention_policy) == 0
    ])
    error_message = "A store needs an account of its own, which keeps no deleted files."
  }

  assert {
    condition = (
      toset([for it in azurerm_role_assignment.store : it.principal_id if basename(it.scope) == "store"]) ==
      toset([output.principal_ids.edge, var.other_edges.westeurope])
    )
    error_message = "The edges of all regions, and no other hosts, must be able to use the store."
  }

  assert {
    condition = (
      toset([for it in azurerm_role_assignment.adapters : it.principal_id if strcontains(it.condition, "StringStartsWith 'rhumb-adapters/'")]) ==
      toset([output.principal_ids.agent, var.other_agents.westeurope])
    )
    error_message = "The agents of all regions must be able to read adapters."
  }

  assert {
    condition = (
      toset([for it in azurerm_role_assignment.jobs : it.principal_id]) ==
      toset([output.principal_ids.agent, output.principal_ids.voter, var.other_voters.westeurope])
    )
    error_message = "This region's agents and all voters, but no agents of other regions, must be able to use the files of jobs."
  }
}
