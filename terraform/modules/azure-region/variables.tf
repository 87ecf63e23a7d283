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
  description = "The Azure region, such as `germanywestcentral`. It needs availability zones."
  type        = string

  validation {
    condition     = can(regex("^[a-z][a-z0-9]*$", var.region))
    error_message = "This must be the short name of a region, such as westeurope."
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
  description = "The addresses of the virtual network. They must not overlap with those of another region."
  type        = string

  validation {
    condition     = can(cidrnetmask(var.cidr_block)) && try(cidrsubnet(var.cidr_block, 0, 0), "") == var.cidr_block
    error_message = "This must be an IPv4 network, such as 10.1.0.0/16."
  }

  validation {
    condition     = var.network != null || can(regex("/(1[6-9]|2[0-4])$", var.cidr_block))
    error_message = "A new virtual network needs a prefix from /16 to /24."
  }
}

variable "network" {
  description = "A virtual network of yours, and a subnet that has a way out to ports 80 and 443. If the subnet has a security group, it must admit all that `firewall.tf` does."
  type = object({
    virtual_network_id = string
    subnet_id          = string
    egress_addresses   = optional(list(string), [])
  })
  default = null
}

variable "zone_count" {
  description = "How many availability zones the hosts are spread over."
  type        = number
  default     = 3

  validation {
    condition     = contains([1, 2, 3], var.zone_count)
    error_message = "A region spans 1 to 3 zones."
  }
}

variable "client_cidr_blocks" {
  description = "Who may send requests, on port 443."
  type        = set(string)
  default     = ["0.0.0.0/0"]

  validation {
    condition     = alltrue([for it in var.client_cidr_blocks : can(cidrnetmask(it))])
    error_message = "These must be IPv4 networks, such as 203.0.113.0/24."
  }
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
    instance_type = optional(string, "Standard_D2s_v5")
    disk_gib      = optional(number, 50)
    settings      = optional(any, {})
  })
  default = {}

  validation {
    condition     = contains([0, 1, 2, 3, 4, 5], var.voters.count)
    error_message = "A region has 0 to 5 voters."
  }

  validation {
    condition     = !can(regex("_v[6-9]$", var.voters.instance_type))
    error_message = "A voter finds its disk by SCSI, which sizes from v6 on do not have."
  }
}

variable "edges" {
  description = "The scale set of edges, which follows their CPU load. Changes reach new instances."
  type = object({
    min_size      = optional(number, 2)
    max_size      = optional(number, 10)
    instance_type = optional(string, "Standard_D2s_v5")
    disk_gib      = optional(number, 32)
    settings      = optional(any, {})
  })
  default = {}

  validation {
    condition     = var.edges.min_size >= 1 && var.edges.max_size >= var.edges.min_size
    error_message = "A region needs an edge, and `max_size` must be at least `min_size`."
  }
}

variable "agent_groups" {
  description = "Scale sets of `size` agents each, on which the planner places replicas. Give `zones`, such as `[\"2\", \"3\"]`, if some lack the type. With `gpu = false`, hosts have no driver and only the built-in engine."
  type = map(object({
    size          = number
    instance_type = optional(string, "Standard_NC24ads_A100_v4")
    gpu           = optional(bool, true)
    spot          = optional(bool, false)
    image         = optional(string)
    zones         = optional(set(string))
    disk_gib      = optional(number, 300)
    engine = optional(
      object({ kind = string, pip = list(string), command = list(string) }),
      { kind = "vllm", pip = ["vllm==0.32.0"], command = ["vllm", "serve"] },
    )
    labels = optional(map(string), {})
  }))
  default = {}

  validation {
    condition     = alltrue([for name in keys(var.agent_groups) : can(regex("^[a-z]([a-z0-9-]{0,14}[a-z0-9])?$", name)) && !can(regex("^(edge$|voter-)", name))])
    error_message = "The name of a group must have at most 16 lower-case letters, digits and hyphens, and must not be `edge` or begin with `voter-`."
  }

  validation {
    condition     = alltrue([for it in var.agent_groups : it.size >= 0 && it.size == floor(it.size)])
    error_message = "The `size` of a group must be a whole number, and not negative."
  }

  validation {
    condition     = alltrue([for it in var.agent_groups : it.zones == null ? true : length(it.zones) > 0 && length(setsubtract(it.zones, ["1", "2", "3"])) == 0])
    error_message = "The `zones` of a group must be one or more of 1, 2 and 3."
  }

  validation {
    condition     = alltrue([for it in var.agent_groups : it.image == null || can(regex("^(/.+|([^:]+:){3}[^:]+)$", it.image))])
    error_message = "An image must be PUBLISHER:OFFER:SKU:VERSION, or a resource ID."
  }
}

variable "image" {
  description = "The image of hosts without GPUs: Ubuntu or Debian, with cloud-init."
  type        = string
  default     = "Canonical:ubuntu-24_04-lts:server:latest"

  validation {
    condition     = can(regex("^(/.+|([^:]+:){3}[^:]+)$", var.image))
    error_message = "An image must be PUBLISHER:OFFER:SKU:VERSION, or a resource ID."
  }
}

variable "token_serial" {
  description = "Raise it to replace all join tokens of this region. Hosts that have joined stay."
  type        = number
  default     = 0
}

variable "weights_bucket" {
  description = "The output `weights_bucket` of another region on Azure, since a model version names one container. By default, this region gets its own."
  type        = object({ account = string, container_id = string })
  default     = null
}

variable "deployer_id" {
  description = "The object ID of the identity that runs Terraform, which may write this region's secrets and blobs. By default, the caller. If there are several, give a group."
  type        = string
  default     = null
}

variable "tags" {
  description = "Tags for all resources."
  type        = map(string)
  default     = {}
}
