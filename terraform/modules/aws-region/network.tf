# In any state, or an outage of one zone would move subnets and voters to another.
data "aws_availability_zones" "this" {
  region = var.region
  # It has none of the current instance types.
  exclude_zone_ids = ["use1-az3"]

  filter {
    name   = "zone-type"
    values = ["availability-zone"]
  }

  lifecycle {
    postcondition {
      condition     = var.network != null || length(self.names) >= var.zone_count
      error_message = "${var.region} has only ${length(self.names)} zones for this account, but `zone_count` is ${var.zone_count}."
    }
  }
}

locals {
  offered   = sort(data.aws_availability_zones.this.names)
  new_zones = var.network == null ? slice(local.offered, 0, min(var.zone_count, length(local.offered))) : []
  nat_zones = slice(local.new_zones, 0, min(var.nat_gateway_count, length(local.new_zones)))
  zones     = var.network == null ? local.new_zones : keys(var.network.private_subnet_ids)

  network = var.network != null ? var.network : {
    vpc_id             = aws_vpc.this[0].id
    private_subnet_ids = { for zone, it in aws_subnet.private : zone => it.id }
    public_subnet_ids  = { for zone, it in aws_subnet.public : zone => it.id }
    route_table_ids    = [for it in aws_route_table.private : it.id]
    egress_addresses   = [for it in aws_eip.nat : it.public_ip]
  }
}

resource "aws_vpc" "this" {
  count = var.network == null ? 1 : 0

  region               = var.region
  cidr_block           = var.cidr_block
  enable_dns_hostnames = true
  tags                 = merge(local.tags, { Name = var.name })
}

resource "aws_subnet" "private" {
  for_each = { for i, zone in local.new_zones : zone => i }

  region            = var.region
  vpc_id            = aws_vpc.this[0].id
  availability_zone = each.key
  cidr_block        = cidrsubnet(var.cidr_block, 3, each.value)
  tags              = merge(local.tags, { Name = "${var.name}-private-${each.key}" })
}

# Only for the load balancer and the NAT gateways.
resource "aws_subnet" "public" {
  for_each = { for i, zone in local.new_zones : zone => i }

  region            = var.region
  vpc_id            = aws_vpc.this[0].id
  availability_zone = each.key
  cidr_block        = cidrsubnet(var.cidr_block, 8, 248 + each.value)
  tags              = merge(local.tags, { Name = "${var.name}-public-${each.key}" })
}

resource "aws_internet_gateway" "this" {
  count = length(aws_vpc.this)

  region = var.region
  vpc_id = aws_vpc.this[0].id
  tags   = merge(local.tags, { Name = var.name })
}

resource "aws_route_table" "public" {
  count = length(aws_vpc.this)

  region = var.region
  vpc_id = aws_vpc.this[0].id
  tags   = merge(local.tags, { Name = "${var.name}-public" })
}

resource "aws_route" "public" {
  count = length(aws_vpc.this)

  region                 = var.region
  route_table_id         = aws_route_table.public[0].id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.this[0].id
}

resource "aws_route_table_association" "public" {
  for_each = aws_subnet.public

  region         = var.region
  subnet_id      = each.value.id
  route_table_id = aws_route.public[0].route_table_id
}

resource "aws_eip" "nat" {
  for_each = toset(local.nat_zones)

  region = var.region
  domain = "vpc"
  tags   = merge(local.tags, { Name = "${var.name}-nat-${each.key}" })
}

resource "aws_nat_gateway" "this" {
  for_each = aws_eip.nat

  region        = var.region
  allocation_id = each.value.id
  subnet_id     = aws_route_table_association.public[each.key].subnet_id
  tags          = merge(local.tags, { Name = "${var.name}-${each.key}" })
}

resource "aws_route_table" "private" {
  for_each = aws_subnet.private

  region = var.region
  vpc_id = aws_vpc.this[0].id
  tags   = merge(local.tags, { Name = "${var.name}-private-${each.key}" })
}

resource "aws_route" "private" {
  for_each = aws_route_table.private

  region                 = var.region
  route_table_id         = each.value.id
  destination_cidr_block = "0.0.0.0/0"
  nat_gateway_id         = aws_nat_gateway.this[element(local.nat_zones, index(local.new_zones, each.key))].id
}

resource "aws_route_table_association" "private" {
  for_each = aws_subnet.private

  region         = var.region
  subnet_id      = each.value.id
  route_table_id = aws_route.private[each.key].route_table_id
}

# NAT gateways charge for each gigabyte, and weights are large.
resource "aws_vpc_endpoint" "s3" {
  count = length(aws_vpc.this)

  region          = var.region
  vpc_id          = aws_vpc.this[0].id
  service_name    = "com.amazonaws.${var.region}.s3"
  route_table_ids = local.network.route_table_ids
  tags            = merge(local.tags, { Name = "${var.name}-s3" })
}
