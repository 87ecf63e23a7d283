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
  description = "The region of Google Cloud, such as `europe-west3`. The project is that of the provider."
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
  description = "The addresses of the subnetwork. They must not overlap with those of another region."
  type        = string

  validation {
    condition     = can(cidrnetmask(var.cidr_block)) && try(cidrsubnet(var.cidr_block, 0, 0), "") == var.cidr_block
    error_message = "This must be an IPv4 network, such as 10.1.0.0/16."
  }
}

variable "network" {
  description = "A network of yours in the same project, and its subnetwork in this region, which needs a way out to ports 80 and 443."
  type = object({
    network_id       = string
    subnetwork_id    = string
    egress_addresses = optional(list(string), [])
  })
  default = null
}

variable "zone_count" {
  description = "How many zones the hosts are spread over. Groups keep the zones that they began with."
  type        = number
  default     = 3

  validation {
    condition     = contains([1, 2, 3, 4], var.zone_count)
    error_message = "A region spans 1 to 4 zones."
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
  description = "Voters, which are also the name servers. All regions together need 3 or 5. A change of type, image or settings reaches a voter when you replace it. Newer machine series need the `disk_type` `hyperdisk-balanced`."
  type = object({
    count         = optional(number, 1)
    instance_type = optional(string, "n2-standard-2")
    disk_type     = optional(string, "pd-balanced")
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
  description = "The managed instance group of edges, which follows their CPU load. Changes reach new instances."
  type = object({
    min_size      = optional(number, 2)
    max_size      = optional(number, 10)
    instance_type = optional(string, "n2-standard-2")
    disk_type     = optional(string, "pd-balanced")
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
  description = "Managed instance groups of `size` agents each, on which the planner places replicas. With `gpu = false`, hosts have no driver and only the built-in engine."
  type = map(object({
    size          = number
    instance_type = optional(string, "g2-standard-8")
    gpu           = optional(bool, true)
    spot          = optional(bool, false)
    image         = optional(string)
    disk_type     = optional(string, "pd-balanced")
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
}

variable "image" {
  description = "The image of hosts without GPUs: Ubuntu or Debian, with cloud-init and Google's guest agent."
  type        = string
  default     = "projects/ubuntu-os-cloud/global/images/family/ubuntu-2404-lts-amd64"
}

variable "token_serial" {
  description = "Raise it to replace all join tokens of this region. Hosts that have joined stay."
  type        = number
  default     = 0
}

variable "weights_bucket" {
  description = "The output `weights_bucket` of another region on Google Cloud, since a model version names one bucket. By default, this region gets its own."
  type        = object({ name = string })
  default     = null
}

variable "deletion_protection" {
  description = "Keep `terraform destroy` from deleting the load balancer's addresses, and buckets that have objects."
  type        = bool
  default     = true
}

variable "labels" {
  description = "Labels for all resources that take them."
  type        = map(string)
  default     = {}
}
