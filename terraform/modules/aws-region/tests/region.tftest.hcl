# tests/terraform/aws applies the usual case. These are the others.
mock_provider "aws" {
  mock_data "aws_availability_zones" {
    defaults = { names = ["eu-west-1a", "eu-west-1b"] }
  }

  mock_data "aws_ec2_instance_type_offerings" {
    defaults = { locations = ["eu-west-1b", "eu-west-1c"] }
  }
}

provider "rhumb" {
  secret = "only for this test, but long enough"
}

variables {
  region     = "eu-west-1"
  cidr_block = "10.2.0.0/16"
  cluster_id = "1"
  cluster = {
    version          = "0.1.0"
    ca_certificate   = file("../host/tests/ca.pem")
    voters           = [for i in range(3) : { region = "r${i}", zone = "a", host = "v", roles = ["control-plane"], serial = 0, address = "10.${i}.0.4" }]
    cidr_blocks      = { eu-west-1 = "10.2.0.0/16", us-east-1 = "10.1.0.0/16" }
    egress_addresses = ["198.51.100.9"]
    packages         = { key = "", directory = ".", files = {}, index = {} }
    route53          = [{ zone_id = "Z1", domain = "api.example.com" }]
  }
}

run "a_network_of_yours_with_route_53_and_few_clients" {
  command = plan

  variables {
    client_cidr_blocks = ["192.0.2.0/24"]
    network = {
      vpc_id             = "vpc-1"
      private_subnet_ids = { eu-west-1a = "subnet-a", eu-west-1b = "subnet-b" }
      public_subnet_ids  = { eu-west-1a = "subnet-c", eu-west-1b = "subnet-d" }
    }
  }

  assert {
    condition     = length(aws_vpc.this) + length(aws_nat_gateway.this) + length(aws_subnet.private) == 0
    error_message = "It makes a network although there is one."
  }

  assert {
    condition     = aws_autoscaling_group.this["gpus"].vpc_zone_identifier == toset(["subnet-b"])
    error_message = "A group may only use zones that offer its instances."
  }

  assert {
    condition = toset([
      for it in aws_vpc_security_group_ingress_rule.this : "${it.from_port} ${it.cidr_ipv4}" if !startswith(coalesce(it.cidr_ipv4, "10."), "10.")
    ]) == toset(["443 192.0.2.0/24", "443 198.51.100.9/32"])
    error_message = "From outside, only clients and the cluster's own checks may come in."
  }
}

run "fewer_zones_than_asked_for_are_rejected" {
  command         = plan
  expect_failures = [data.aws_availability_zones.this]
}
