# Each region is peered with each other one, so no path leads through a third.
locals {
  peered = { for it in var.regions : it.name => it if(it.aws == null ? false : length(it.aws.route_table_ids) > 0) }

  pairs = merge([
    for i, one in keys(local.peered) : {
      for other in slice(keys(local.peered), 0, i) : "${other} ${one}" => [local.peered[other], local.peered[one]]
    }
  ]...)

  routes = merge(flatten([
    for pair, ends in local.pairs : [
      for i, from in ends : {
        for n, table in from.aws.route_table_ids :
        "${from.name}/${n} ${ends[1 - i].name}" => { pair = pair, region = from.name, table = table, to = ends[1 - i].cidr_block }
      }
    ]
  ])...)
}

resource "aws_vpc_peering_connection" "this" {
  for_each = local.pairs

  region      = each.value[0].name
  vpc_id      = each.value[0].aws.vpc_id
  peer_region = each.value[1].name
  peer_vpc_id = each.value[1].aws.vpc_id
  tags        = merge(local.tags, { Name = "${var.name} ${each.key}" })
}

resource "aws_vpc_peering_connection_accepter" "this" {
  for_each = local.pairs

  region                    = each.value[1].name
  vpc_peering_connection_id = aws_vpc_peering_connection.this[each.key].id
  auto_accept               = true
  tags                      = merge(local.tags, { Name = "${var.name} ${each.key}" })
}

resource "aws_route" "peer" {
  for_each = local.routes

  region                    = each.value.region
  route_table_id            = each.value.table
  destination_cidr_block    = each.value.to
  vpc_peering_connection_id = aws_vpc_peering_connection_accepter.this[each.value.pair].id
}
