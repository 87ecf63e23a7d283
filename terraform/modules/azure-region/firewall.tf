# All traffic that is allowed. The balancer keeps the client's address, so these rules see it. A rule's position is its
# priority, so new ones go last.
locals {
  regions  = values(var.cluster.cidr_blocks)
  anywhere = ["0.0.0.0/0"]
  # Name servers and the leader check each edge as a client would.
  checkers = contains(var.client_cidr_blocks, "0.0.0.0/0") ? [] : [for address in var.cluster.egress_addresses : "${address}/32"]

  allowed = [
    { name = "clients", of = ["edge"], ports = [8443], from = var.client_cidr_blocks },
    # A rule of their own, because Azure rejects networks that overlap in one.
    { name = "checkers", of = ["edge"], ports = [8443], from = local.checkers },
    { name = "api", of = ["voter"], ports = [7000], from = var.operator_cidr_blocks },
    { name = "dns-tcp", of = ["voter"], ports = [53], from = local.anywhere },
    { name = "dns-udp", of = ["voter"], ports = [53], from = local.anywhere, protocol = "Udp" },
    { name = "control-plane", of = ["voter"], ports = [7001], from = local.regions },
    { name = "requests-and-weights", of = ["agent"], ports = [7443], from = local.regions },
    { name = "metrics", of = local.kinds, ports = ["9101-9104"], from = var.metrics_cidr_blocks },
    { name = "health-checks", of = ["edge"], ports = [8443], tag = "AzureLoadBalancer" },
    { name = "health-checks", of = ["voter"], ports = [53, 7000], tag = "AzureLoadBalancer" },
    { name = "to-cluster", of = local.kinds, ports = [7001, 7443], to = local.regions },
    # Azure, ACME, models, providers, and packages of the distribution.
    { name = "to-internet", of = local.kinds, ports = [80, 443], to = local.anywhere },
    # `rhumb drill load` and the console call each edge at its private address.
    { name = "own-clients", of = ["edge"], ports = [8443], from = local.regions },
    { name = "to-edges", of = ["voter"], ports = [8443], to = local.regions },
    # For `rhumb domain check`.
    { name = "to-dns-tcp", of = ["voter"], ports = [53], to = local.anywhere },
    { name = "to-dns-udp", of = ["voter"], ports = [53], to = local.anywhere, protocol = "Udp" },
  ]

  rules = merge([
    for i, rule in local.allowed : {
      for kind in rule.of : "${kind} ${rule.name}" => merge(
        { from = null, to = null, tag = "*", protocol = "Tcp" }, rule, { kind = kind, priority = 1000 + i },
      ) if length(lookup(rule, "from", local.anywhere)) > 0
    }
  ]...)
}

resource "azurerm_network_security_group" "this" {
  for_each = local.kinds

  location            = var.region
  resource_group_name = local.resource_group
  name                = "${var.name}-${each.key}"
  tags                = local.tags
}

resource "azurerm_network_security_rule" "allow" {
  for_each = local.rules

  resource_group_name          = local.resource_group
  network_security_group_name  = azurerm_network_security_group.this[each.value.kind].name
  name                         = each.value.name
  access                       = "Allow"
  direction                    = each.value.to == null ? "Inbound" : "Outbound"
  priority                     = each.value.priority
  protocol                     = each.value.protocol
  source_address_prefixes      = each.value.from
  source_address_prefix        = each.value.from == null ? each.value.tag : null
  source_port_range            = "*"
  destination_address_prefixes = each.value.to
  destination_address_prefix   = each.value.to == null ? "*" : null
  destination_port_ranges      = each.value.ports
}

resource "azurerm_network_security_rule" "yours" {
  for_each = merge([for name, it in var.outbound : { for kind in it.from : "${kind} ${name}" => merge(it, { kind = kind, name = name }) }]...)

  resource_group_name         = local.resource_group
  network_security_group_name = azurerm_network_security_group.this[each.value.kind].name
  name                        = "out-${each.value.name}"
  access                      = "Allow"
  direction                   = "Outbound"
  # By position, a new rule would take the priority of one that has yet to move, which Azure rejects.
  priority                   = 2000 + parseint(substr(sha256(each.value.name), 0, 7), 16) % 1000
  protocol                   = "Tcp"
  source_address_prefix      = "*"
  source_port_range          = "*"
  destination_address_prefix = each.value.cidr_block
  destination_port_range     = each.value.port
}

resource "azurerm_application_security_group" "agents" {
  location            = var.region
  resource_group_name = local.resource_group
  name                = "${var.name}-agents"
  tags                = local.tags
}

# The engines of a replica on several nodes meet at a known port, and then use random ones. Any process that reaches those
# can run code there, so only this region's agents may.
resource "azurerm_network_security_rule" "engines" {
  for_each = toset(["Inbound", "Outbound"])

  resource_group_name                        = local.resource_group
  network_security_group_name                = azurerm_network_security_group.this["agent"].name
  name                                       = "engines-${lower(each.key)}"
  access                                     = "Allow"
  direction                                  = each.key
  priority                                   = 3000
  protocol                                   = "Tcp"
  source_application_security_group_ids      = [azurerm_application_security_group.agents.id]
  source_port_range                          = "*"
  destination_application_security_group_ids = [azurerm_application_security_group.agents.id]
  destination_port_range                     = "1024-65535"
}

# Azure's own rules open every port to the virtual network and its peers.
resource "azurerm_network_security_rule" "deny" {
  for_each = { for pair in setproduct(local.kinds, ["Inbound", "Outbound"]) : join(" ", pair) => pair }

  resource_group_name         = local.resource_group
  network_security_group_name = azurerm_network_security_group.this[each.value[0]].name
  name                        = "deny-${lower(each.value[1])}"
  access                      = "Deny"
  direction                   = each.value[1]
  priority                    = 4000
  protocol                    = "*"
  source_address_prefix       = "*"
  source_port_range           = "*"
  destination_address_prefix  = "*"
  destination_port_range      = "*"
}
