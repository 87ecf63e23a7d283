variable "name" {
  description = "The name of the cluster, and the prefix of all resources."
  type        = string
  default     = "rhumb"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,14}[a-z0-9])?$", var.name))
    error_message = "The name must have at most 16 lower-case letters, digits and hyphens, and begin with a letter."
  }
}

variable "region" {
  description = "The AWS region. It has the same name in Rhumb."
  type        = string
}

variable "cluster" {
  description = "The output `cluster` of the module `aws-global` or `cluster`."
  type        = any
}

variable "cluster_id" {
  description = "The output `cluster_id` of the same module."
  type        = string
}

variable "cidr_block" {
  description = "The addresses of the VPC. They must not overlap with those of another region."
  type        = string

  validation {
    condition     = can(cidrnetmask(var.cidr_block)) && try(cidrsubnet(var.cidr_block, 0, 0), "") == var.cidr_block
    error_message = "This must be an IPv4 network, such as 10.1.0.0/16."
  }

  validation {
    condition     = var.network != null || can(regex("/1[6-9]$", var.cidr_block))
    error_message = "A new VPC needs a prefix from /16 to /19."
  }
}

variable "network" {
  description = "A VPC of yours, with subnets by zone. Private subnets need a way out to port 443. Without `route_table_ids`, you connect the regions yourself."
  type = object({
    vpc_id             = string
    private_subnet_ids = map(string)
    public_subnet_ids  = map(string)
    route_table_ids    = optional(list(string), [])
    egress_addresses   = optional(list(string), [])
  })
  default = null

  validation {
    condition = alltrue([
      for it in var.network[*] : length(it.private_subnet_ids) > 0 && keys(it.private_subnet_ids) == keys(it.public_subnet_ids)
    ])
    error_message = "Give a private and a public subnet for each zone, and at least one zone."
  }
}

variable "zone_count" {
  description = "How many availability zones a new VPC spans."
  type        = number
  default     = 3

  validation {
    condition     = contains([1, 2, 3, 4, 5, 6], var.zone_count)
    error_message = "A VPC spans 1 to 6 zones."
  }
}

variable "nat_gateway_count" {
  description = "How many zones have a NAT gateway. While one is down, no new host can start behind it. With three zones, a third exceeds a new account's quota of five Elastic IP addresses."
  type        = number
  default     = 2

  validation {
    condition     = contains([1, 2, 3, 4, 5, 6], var.nat_gateway_count)
    error_message = "A VPC has 1 to 6 NAT gateways."
  }
}

variable "client_cidr_blocks" {
  description = "Who may send requests, on port 443."
  type        = set(string)
  default     = ["0.0.0.0/0"]
}

variable "operator_cidr_blocks" {
  description = "Who may call the admin API, on port 7000. Terraform itself must be among them."
  type        = set(string)
  default     = []

  validation {
    condition     = alltrue([for it in var.operator_cidr_blocks : can(cidrnetmask(it))])
    error_message = "These must be IPv4 networks, such as 203.0.113.7/32."
  }
}

variable "metrics_cidr_blocks" {
  description = "Who may read `/metrics` of the hosts, which needs no credentials."
  type        = set(string)
  default     = []
}

variable "voters" {
  description = "Voters, which are also the name servers. All regions together need 3 or 5. A change of type, image or settings reaches a voter when you replace it."
  type = object({
    count         = optional(number, 1)
    instance_type = optional(string, "m7i.large")
    disk_gib      = optional(number, 50)
    settings      = optional(any, {})
  })
  default = {}

  validation {
    condition     = contains([0, 1, 2, 3, 4, 5], var.voters.count)
    error_message = "A region has 0 to 5 voters."
  }
}

variable "edges" {
  description = "The Auto Scaling group of edges, which follows their CPU load. Changes reach new instances."
  type = object({
    min_size      = optional(number, 2)
    max_size      = optional(number, 10)
    instance_type = optional(string, "c7i.large")
    disk_gib      = optional(number, 30)
    settings      = optional(any, {})
  })
  default = {}

  validation {
    condition     = var.edges.min_size >= 1 && var.edges.max_size >= var.edges.min_size
    error_message = "A region needs an edge, and `max_size` must be at least `min_size`."
  }
}

variable "agent_groups" {
  description = "Auto Scaling groups that Rhumb scales, one for each deployment; they are empty until then. With `gpu = false`, hosts have no driver and only the built-in engine."
  type = map(object({
    instance_type = optional(string, "g6.xlarge")
    max_size      = optional(number, 8)
    gpu           = optional(bool, true)
    spot          = optional(bool, false)
    ami_id        = optional(string)
    disk_gib      = optional(number, 300)
    engine = optional(
      object({ kind = string, pip = list(string), command = list(string) }),
      { kind = "vllm", pip = ["vllm==0.32.0"], command = ["vllm", "serve"] },
    )
    labels = optional(map(string), {})
  }))
  default = { gpus = {} }

  validation {
    condition     = alltrue([for name in keys(var.agent_groups) : can(regex("^[a-z][a-z0-9-]{0,15}$", name)) && name != "edge"])
    error_message = "The name of a group must have at most 16 lower-case letters, digits and hyphens, and must not be `edge`."
  }
}

variable "ami_id" {
  description = "The image of hosts without GPUs: Ubuntu or Debian, with cloud-init. By default, the newest Ubuntu 24.04."
  type        = string
  default     = null
}

variable "token_serial" {
  description = "Raise it to replace all join tokens of this region. Hosts that have joined stay."
  type        = number
  default     = 0
}

variable "backup_recipients" {
  description = "Public keys of `age-keygen`, for which the leader encrypts a backup every six hours. Without any, it takes none."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for it in var.backup_recipients : can(regex("^age1[a-z0-9]{58}$", it))])
    error_message = "These must be public keys, which begin with age1."
  }
}

variable "weights_bucket" {
  description = "The output `weights_bucket` of another region, since a model version names one bucket. By default, this region gets its own."
  type        = object({ name = string, region = string, kms_key_arn = string })
  default     = null
}

variable "deletion_protection" {
  description = "Keep `terraform destroy` from deleting the load balancer, and buckets that have objects."
  type        = bool
  default     = true
}

variable "enable_ssm" {
  description = "Allow shells through Session Manager. There is no SSH."
  type        = bool
  default     = true
}

variable "iam_permissions_boundary_arn" {
  description = "The permissions boundary of all roles."
  type        = string
  default     = null
}

variable "tags" {
  description = "Tags for all resources."
  type        = map(string)
  default     = {}
}
