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

  validation {
    condition     = can(regex("^[a-z]+(-[a-z]+)+-[0-9]+$", var.region))
    error_message = "This must be the name of a region, such as us-east-1."
  }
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

  validation {
    condition = alltrue([
      for it in var.network[*] :
      startswith(it.vpc_id, "vpc-") && alltrue(concat(
        [for id in concat(values(it.private_subnet_ids), values(it.public_subnet_ids)) : startswith(id, "subnet-")],
        [for id in it.route_table_ids : startswith(id, "rtb-")],
        [for address in it.egress_addresses : can(cidrnetmask("${address}/32"))],
      ))
    ])
    error_message = "Give ids that begin with vpc-, subnet- and rtb-, and IPv4 addresses without a prefix length."
  }

  validation {
    condition     = alltrue(flatten([for it in var.network[*] : [for zone in keys(it.private_subnet_ids) : startswith(zone, var.region)]]))
    error_message = "The keys of the subnets must be zones of ${var.region}, such as ${var.region}a."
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

  validation {
    condition     = alltrue([for it in var.client_cidr_blocks : can(cidrnetmask(it)) && try(cidrsubnet(it, 0, 0), "") == it])
    error_message = "These must be IPv4 networks, such as 203.0.113.0/24 or 203.0.113.7/32."
  }
}

variable "operator_cidr_blocks" {
  description = "Who may call the admin API, on port 7000. Terraform itself must be among them."
  type        = set(string)
  default     = []

  validation {
    condition     = alltrue([for it in var.operator_cidr_blocks : can(cidrnetmask(it)) && try(cidrsubnet(it, 0, 0), "") == it])
    error_message = "These must be IPv4 networks, such as 203.0.113.0/24 or 203.0.113.7/32."
  }
}

variable "metrics_cidr_blocks" {
  description = "Who may read `/metrics` of the hosts, which needs no credentials."
  type        = set(string)
  default     = []

  validation {
    condition     = alltrue([for it in var.metrics_cidr_blocks : can(cidrnetmask(it)) && try(cidrsubnet(it, 0, 0), "") == it])
    error_message = "These must be IPv4 networks, such as 203.0.113.0/24 or 203.0.113.7/32."
  }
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

  validation {
    condition     = var.voters.disk_gib % 1 == 0 && var.voters.disk_gib >= 1 && var.voters.disk_gib <= 65536
    error_message = "`disk_gib` must be a whole number from 1 to 65536."
  }

  validation {
    condition     = try(alltrue([for name, value in var.voters.settings : can(regex("^(control-plane|edge|region-agent|dns)\\..", name)) && !can(keys(value))]), false)
    error_message = "Write each setting with its role and its whole path, such as `{ \"control-plane.backup.keep\" = 60 }`."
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

  validation {
    condition     = var.edges.min_size % 1 == 0 && var.edges.max_size % 1 == 0
    error_message = "The sizes must be whole numbers."
  }

  validation {
    condition     = var.edges.disk_gib % 1 == 0 && var.edges.disk_gib >= 1 && var.edges.disk_gib <= 65536
    error_message = "`disk_gib` must be a whole number from 1 to 65536."
  }

  validation {
    condition     = try(alltrue([for name, value in var.edges.settings : can(regex("^(control-plane|edge|region-agent|dns)\\..", name)) && !can(keys(value))]), false)
    error_message = "Write each setting with its role and its whole path, such as `{ \"edge.quota.redis\" = \"redis://10.1.0.20\" }`."
  }

  validation {
    condition = alltrue([
      for name, range in { notice = [0, 300], drain = [1, 3600], idle = [1, 3600] } : [
        for it in [try(var.edges.settings["edge.${name}_seconds"], range[0])] : try(it % 1 == 0 && it >= range[0] && it <= range[1], false)
      ][0]
    ])
    error_message = "The balancer follows `edge.notice_seconds`, which must be from 0 to 300, and `edge.drain_seconds` and `edge.idle_seconds`, from 1 to 3600."
  }
}

variable "agent_groups" {
  description = "Auto Scaling groups that Rhumb scales, one for each placement of a deployment; they are empty until then. With `size`, a group has that many hosts instead, on which any deployment without a scaler may run. A replica on several nodes needs that, and one `zone`. With `spot = true`, a group has only spot instances, so a fallback on demand is a second group. With `gpu = false`, hosts have no driver and only the built-in engine."
  type = map(object({
    instance_type = optional(string, "g6.xlarge")
    max_size      = optional(number, 8)
    size          = optional(number)
    zone          = optional(string)
    gpu           = optional(bool, true)
    spot          = optional(bool, false)
    ami_id        = optional(string)
    disk_gib      = optional(number, 300)
    engine = optional(
      object({ kind = string, pip = optional(list(string), []), command = list(string), accelerator = optional(string, "nvidia") }),
      { kind = "vllm", pip = ["vllm==0.32.0"], command = ["vllm", "serve"] },
    )
    labels = optional(map(string), {})
  }))
  default = { gpus = {} }

  validation {
    condition     = alltrue([for name in keys(var.agent_groups) : can(regex("^[a-z][a-z0-9-]{0,15}$", name)) && name != "edge"])
    error_message = "The name of a group must have at most 16 lower-case letters, digits and hyphens, and must not be `edge`."
  }

  validation {
    condition     = alltrue([for it in values(var.agent_groups) : alltrue([for size in [it.max_size, coalesce(it.size, 0)] : size % 1 == 0 && size >= 0])])
    error_message = "`size` and `max_size` must be whole numbers, and not negative."
  }

  validation {
    condition     = alltrue([for it in values(var.agent_groups) : it.disk_gib % 1 == 0 && it.disk_gib >= 1 && it.disk_gib <= 65536])
    error_message = "`disk_gib` must be a whole number from 1 to 65536."
  }

  validation {
    condition     = alltrue([for it in values(var.agent_groups) : startswith(coalesce(it.ami_id, "ami-"), "ami-")])
    error_message = "The id of an image begins with ami-."
  }
}

variable "ami_id" {
  description = "The image of hosts without GPUs: Ubuntu or Debian, with cloud-init. By default, the newest Ubuntu 24.04."
  type        = string
  default     = null

  validation {
    condition     = startswith(coalesce(var.ami_id, "ami-"), "ami-")
    error_message = "The id of an image begins with ami-."
  }
}

variable "token_serial" {
  description = "Raise it to replace all join tokens of this region. Hosts that have joined stay."
  type        = number
  default     = 0

  validation {
    condition     = var.token_serial % 1 == 0 && var.token_serial >= 0
    error_message = "This must be a whole number, and not negative."
  }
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

  validation {
    condition     = alltrue([for it in var.weights_bucket[*] : can(regex("^[a-z0-9][a-z0-9.-]+$", it.name)) && can(regex("^arn:[^:]+:kms:${it.region}:[0-9]+:key/", it.kms_key_arn))])
    error_message = "Give the name of a bucket without s3://, and the ARN of its key, in the same region. An alias does not work in a policy."
  }
}

variable "usage_bucket" {
  description = "The output `usage_bucket` of another region, since `rhumb usage reconcile` reads one bucket. By default, edges export to this region's own. A change reaches new edges."
  type        = object({ name = string, region = string, kms_key_arn = string })
  default     = null

  validation {
    condition     = alltrue([for it in var.usage_bucket[*] : can(regex("^[a-z0-9][a-z0-9.-]+$", it.name)) && can(regex("^arn:[^:]+:kms:${it.region}:[0-9]+:key/", it.kms_key_arn))])
    error_message = "Give the name of a bucket without s3://, and the ARN of its key, in the same region. An alias does not work in a policy."
  }
}

variable "store" {
  description = "Create a bucket for tenants' files and batches, and let this region's edges use those of all regions in the account. Its agents may read the adapters in them, and keep the files of jobs in this region's. Set it in all regions or in none."
  type        = bool
  default     = false
  nullable    = false
}

variable "secrets" {
  description = "Secret environment variables, by role and name, such as `{ region-agent = { HF_TOKEN = ARN } }`. Each is the ARN of a plain-text secret in Secrets Manager, in any region. Only hosts of that role may read it."
  type        = map(map(string))
  default     = {}
  nullable    = false

  validation {
    condition = alltrue(flatten([
      for it in values(var.secrets) :
      [for arn in values(it) : can(regex("^arn:[a-z-]+:secretsmanager:[a-z0-9-]+:[0-9]{12}:secret:[\\w/+=.@!-]+-[A-Za-z0-9]{6}$", arn))]
    ]))
    error_message = "Give each secret's whole ARN, which ends with a hyphen and six characters. Never give its value."
  }
}

variable "outbound" {
  description = "What else hosts may connect to by TCP, by a name of your choice: added servers, Redis, Kafka, a collector of traces, a webhook or a proxy. `from` has any of `edge`, `voter` and `agent`."
  type        = map(object({ cidr_block = string, port = number, from = optional(set(string), ["edge", "voter"]) }))
  default     = {}
  nullable    = false

  validation {
    condition = alltrue([
      for name, it in var.outbound :
      can(regex("^[a-z][a-z0-9-]*$", name)) && can(cidrnetmask(it.cidr_block)) && it.port % 1 == 0 && it.port >= 1 && it.port <= 65535
    ])
    error_message = "Each rule needs a name of lower-case letters, digits and hyphens, an IPv4 network, and a port from 1 to 65535."
  }

  validation {
    condition     = alltrue([for it in values(var.outbound) : length(setsubtract(it.from, ["edge", "voter", "agent"])) == 0])
    error_message = "`from` may have edge, voter and agent."
  }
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

  validation {
    condition     = var.iam_permissions_boundary_arn == null || can(regex("^arn:[^:]+:iam::[^:]+:policy/", var.iam_permissions_boundary_arn))
    error_message = "This must be the ARN of an IAM policy."
  }
}

variable "tags" {
  description = "Tags for all resources."
  type        = map(string)
  default     = {}

  validation {
    condition     = length(var.tags) <= 47 && alltrue([for key, value in var.tags : !startswith(lower(key), "aws:") && length(key) <= 128 && length(value) <= 256])
    error_message = "AWS leaves room for 47 tags, whose keys have at most 128 characters and do not begin with aws:, and whose values have at most 256."
  }
}
