locals {
  # Their names are those that Rhumb gives them in its own zone.
  name_servers = merge([
    for region in var.regions : {
      for voter in region.voters : "${voter.host}.${region.name}.ns.${var.domain}" => region.public_addresses
      if var.dns == "rhumb" && contains(voter.roles, "dns")
    }
  ]...)
  delegates = var.dns == "rhumb" && var.zone_id != null
}

resource "aws_route53_record" "glue" {
  for_each = local.delegates ? local.name_servers : {}

  zone_id = var.zone_id
  name    = each.key
  type    = "A"
  ttl     = 3600
  records = each.value
}

resource "aws_route53_record" "delegation" {
  count = local.delegates ? 1 : 0

  zone_id = var.zone_id
  name    = var.domain
  type    = "NS"
  ttl     = 3600
  records = [for it in aws_route53_record.glue : "${it.name}."]
}

resource "rhumb_domain" "this" {
  name            = var.domain
  residency       = var.residency
  acme            = var.acme
  route53_zone_id = var.dns == "route53" ? var.zone_id : null

  # The CA follows the delegation.
  depends_on = [module.cluster, aws_route53_record.delegation]
}
