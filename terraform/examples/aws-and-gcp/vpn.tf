# An HA VPN with BGP: each of Google's two interfaces has a connection to AWS, and each connection two tunnels.
#
# No pre-shared key is in the state or in a plan. AWS generates them and keeps them in Secrets Manager, and its API
# redacts them. Terraform reads them from there into a write-only argument for Google. The state has the ARN of the
# secret, and Google's hash of each key.

locals {
  asn = { aws = 64512, gcp = 64513 }

  tunnels = flatten([
    for interface, it in aws_vpn_connection.this : [
      { interface = interface, address = it.tunnel1_address, aws = it.tunnel1_vgw_inside_address, gcp = it.tunnel1_cgw_inside_address },
      { interface = interface, address = it.tunnel2_address, aws = it.tunnel2_vgw_inside_address, gcp = it.tunnel2_cgw_inside_address },
    ]
  ])
}

resource "google_compute_ha_vpn_gateway" "this" {
  name    = "rhumb-aws"
  network = module.gcp.network_id
}

resource "aws_vpn_gateway" "this" {
  vpc_id          = module.aws.region.aws.vpc_id
  amazon_side_asn = local.asn.aws
}

resource "aws_vpn_gateway_route_propagation" "this" {
  count = length(module.aws.region.aws.route_table_ids)

  vpn_gateway_id = aws_vpn_gateway.this.id
  route_table_id = module.aws.region.aws.route_table_ids[count.index]
}

resource "aws_customer_gateway" "this" {
  count = 2

  type       = "ipsec.1"
  bgp_asn    = local.asn.gcp
  ip_address = google_compute_ha_vpn_gateway.this.vpn_interfaces[count.index].ip_address
}

resource "aws_vpn_connection" "this" {
  count = 2

  type                  = "ipsec.1"
  vpn_gateway_id        = aws_vpn_gateway.this.id
  customer_gateway_id   = aws_customer_gateway.this[count.index].id
  preshared_key_storage = "SecretsManager"

  # One proposal each. With all that AWS offers by default, packets get too large for Google, and rekeying fails.
  tunnel1_inside_cidr                  = cidrsubnet("169.254.10.0/28", 2, 2 * count.index)
  tunnel1_ike_versions                 = ["ikev2"]
  tunnel1_phase1_encryption_algorithms = ["AES256"]
  tunnel1_phase1_integrity_algorithms  = ["SHA2-256"]
  tunnel1_phase1_dh_group_numbers      = [14]
  tunnel1_phase2_encryption_algorithms = ["AES256"]
  tunnel1_phase2_integrity_algorithms  = ["SHA2-256"]
  tunnel1_phase2_dh_group_numbers      = [14]

  tunnel2_inside_cidr                  = cidrsubnet("169.254.10.0/28", 2, 2 * count.index + 1)
  tunnel2_ike_versions                 = ["ikev2"]
  tunnel2_phase1_encryption_algorithms = ["AES256"]
  tunnel2_phase1_integrity_algorithms  = ["SHA2-256"]
  tunnel2_phase1_dh_group_numbers      = [14]
  tunnel2_phase2_encryption_algorithms = ["AES256"]
  tunnel2_phase2_integrity_algorithms  = ["SHA2-256"]
  tunnel2_phase2_dh_group_numbers      = [14]
}

ephemeral "aws_secretsmanager_secret_version" "vpn" {
  count = 2

  secret_id = aws_vpn_connection.this[count.index].preshared_key_arn
}

resource "google_compute_external_vpn_gateway" "aws" {
  name            = "rhumb-aws"
  redundancy_type = "FOUR_IPS_REDUNDANCY"

  dynamic "interface" {
    for_each = local.tunnels

    content {
      id         = interface.key
      ip_address = interface.value.address
    }
  }
}

resource "google_compute_router" "vpn" {
  name    = "rhumb-aws"
  network = module.gcp.network_id

  bgp {
    asn = local.asn.gcp
  }
}

resource "google_compute_vpn_tunnel" "this" {
  count = length(local.tunnels)

  name                            = "rhumb-aws-${count.index}"
  router                          = google_compute_router.vpn.id
  vpn_gateway                     = google_compute_ha_vpn_gateway.this.id
  vpn_gateway_interface           = local.tunnels[count.index].interface
  peer_external_gateway           = google_compute_external_vpn_gateway.aws.id
  peer_external_gateway_interface = count.index

  # This expects each key under the outside address of its tunnel, which was never checked against AWS. If the layout
  # is another, the apply stops here, and can go on once this is adapted.
  shared_secret_wo = jsondecode(
    ephemeral.aws_secretsmanager_secret_version.vpn[local.tunnels[count.index].interface].secret_string
  )[local.tunnels[count.index].address]
  shared_secret_wo_version = aws_vpn_connection.this[local.tunnels[count.index].interface].id
}

resource "google_compute_router_interface" "this" {
  count = length(local.tunnels)

  name       = google_compute_vpn_tunnel.this[count.index].name
  router     = google_compute_router.vpn.name
  vpn_tunnel = google_compute_vpn_tunnel.this[count.index].self_link
  ip_range   = "${local.tunnels[count.index].gcp}/30"
}

resource "google_compute_router_peer" "this" {
  count = length(local.tunnels)

  name            = google_compute_vpn_tunnel.this[count.index].name
  router          = google_compute_router.vpn.name
  interface       = google_compute_router_interface.this[count.index].name
  peer_asn        = local.asn.aws
  peer_ip_address = local.tunnels[count.index].aws
}
