variable "name" {
  description = "The name of the cluster, and the prefix of all resources."
  type        = string
  default     = "rhumb"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,14}[a-z0-9])?$", var.name))
    error_message = "The name must have at most 16 lower-case letters, digits and hyphens, and begin with a letter."
  }

  validation {
    condition     = !can(regex("^goog|google", var.name))
    error_message = "Google rejects buckets whose name begins with goog or contains google."
  }
}

variable "region" {
  description = "The region of Google Cloud, such as `europe-west3`. The project is that of the provider."
  type        = string

  validation {
    condition     = can(regex("^[a-z]+(-[a-z]+)+[0-9]+$", var.region))
    error_message = "This must be a region, such as europe-west3, and not a zone."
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
  description = "The addresses of the subnetwork. They must not overlap with those of another region."
  type        = string

  validation {
    condition     = can(cidrnetmask(var.cidr_block)) && try(cidrsubnet(var.cidr_block, 0, 0), "") == var.cidr_block
    error_message = "This must be an IPv4 network, such as 10.1.0.0/16."
  }

  validation {
    condition     = !can(regex("/([0-3]|3[0-2])$", var.cidr_block))
    error_message = "A subnetwork needs a prefix from /4 to /29."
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

  validation {
    condition     = alltrue([for it in try(var.network.egress_addresses, []) : can(cidrnetmask("${it}/32"))])
    error_message = "The `egress_addresses` must be IPv4 addresses without a prefix, such as 203.0.113.9."
  }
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

  validation {
    condition     = alltrue([for it in var.metrics_cidr_blocks : can(cidrhost(it, 0)) || can(cidrhost("${it}/32", 0))])
    error_message = "These must be networks, such as 10.9.0.0/24."
  }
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

  validation {
    condition     = try(alltrue([for name, value in var.voters.settings : can(regex("^(control-plane|dns)\\..", name)) && !can(keys(value))]), false)
    error_message = "Write each setting with its role and its whole path, such as `{ \"control-plane.backup.keep\" = 60 }`."
  }

  validation {
    condition     = alltrue([for it in [var.voters.disk_gib] : it >= 4 && it <= 65536 && it == floor(it)])
    error_message = "The `disk_gib` of voters must be a whole number from 4 to 65536."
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

  validation {
    condition     = try(alltrue([for name, value in var.edges.settings : can(regex("^edge\\..", name)) && !can(keys(value))]), false)
    error_message = "Write each setting with its role and its whole path, such as `{ \"edge.quota.redis\" = \"redis://10.1.0.20\" }`."
  }

  validation {
    condition = alltrue([
      for name, range in { notice = [0, 300], drain = [1, 3600] } :
      alltrue([for it in [try(var.edges.settings["edge.${name}_seconds"], range[0])] : try(it == floor(it) && it >= range[0] && it <= range[1], false)])
    ])
    error_message = "`edge.notice_seconds` must be a whole number from 0 to 300, and `edge.drain_seconds` from 1 to 3600."
  }

  validation {
    condition     = alltrue([for it in [var.edges.min_size, var.edges.max_size] : it >= 1 && it <= 4000 && it == floor(it)])
    error_message = "The sizes of the group must be whole numbers up to 4000."
  }

  validation {
    condition     = alltrue([for it in [var.edges.disk_gib] : it >= 10 && it <= 65536 && it == floor(it)])
    error_message = "The `disk_gib` of edges must be a whole number from 10 to 65536."
  }
}

variable "agent_groups" {
  description = "Managed instance groups of agents. Rhumb scales one with a `max_size` for one placement of a deployment, whose `max` must not exceed it. One with a `size` keeps that, and the planner places replicas on its agents. With `spot = true`, a group has only spot instances, so a fallback on demand is a second group. With `gpu = false`, hosts have no driver and only the built-in engine."
  type = map(object({
    max_size      = optional(number)
    size          = optional(number)
    instance_type = optional(string, "g2-standard-8")
    gpu           = optional(bool, true)
    spot          = optional(bool, false)
    image         = optional(string)
    disk_type     = optional(string, "pd-balanced")
    disk_gib      = optional(number, 300)
    engine = optional(
      object({ kind = string, pip = optional(list(string), []), command = list(string), accelerator = optional(string, "nvidia") }),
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
    condition     = alltrue([for it in var.agent_groups : (it.size == null) != (it.max_size == null)])
    error_message = "Give each group either `max_size`, so that Rhumb scales it, or a fixed `size`."
  }

  validation {
    condition     = alltrue([for it in [for it in var.agent_groups : coalesce(it.max_size, it.size, 0)] : it >= 0 && it <= 4000 && it == floor(it)])
    error_message = "The `size` or `max_size` of a group must be a whole number from 0 to 4000."
  }

  validation {
    condition     = alltrue([for it in var.agent_groups : length(join("", [for name, value in it.labels : "${name}=${value}"])) <= 4096])
    error_message = "The `labels` of a group must have at most 4,096 bytes in all."
  }

  validation {
    condition     = alltrue([for it in values(var.agent_groups)[*].disk_gib : it >= 10 && it <= 65536 && it == floor(it)])
    error_message = "The `disk_gib` of a group must be a whole number from 10 to 65536."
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

  validation {
    condition     = var.token_serial >= 0 && var.token_serial == floor(var.token_serial)
    error_message = "This must be a whole number, and not negative."
  }
}

variable "secrets" {
  description = "Secret environment variables by role and name, as the ids of your secrets in Secret Manager: `{ region-agent = { HF_TOKEN = \"projects/example/secrets/hf-token\" } }`. Hosts read the latest version, and only of their own roles."
  type        = map(map(string))
  default     = {}
  nullable    = false

  validation {
    condition     = length(setsubtract(keys(var.secrets), ["control-plane", "edge", "region-agent", "dns"])) == 0
    error_message = "The keys of `secrets` must be roles: control-plane, edge, region-agent or dns."
  }

  validation {
    condition     = alltrue([for id in flatten([for it in var.secrets : values(it)]) : can(regex("^projects/[a-z0-9.:-]+/secrets/[A-Za-z0-9_-]+$", id))])
    error_message = "Each secret must be named as projects/PROJECT/secrets/NAME, without a version. Never give its value."
  }

  validation {
    # Two grants would be one, and the removal of either would end both.
    condition = alltrue([
      for roles in [["control-plane", "dns"], ["edge"], ["region-agent"]] : alltrue([
        for ids in [flatten([for role in roles : values(lookup(var.secrets, role, {}))])] : length(distinct(ids)) == length(ids)
      ])
    ])
    error_message = "Name each secret only once for a role, and once for control-plane and dns together."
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

variable "outbound" {
  description = "What else hosts may connect to by TCP, by a name of your choice: added servers, Redis, Kafka, a collector of traces, a webhook or a proxy. `from` has any of `edge`, `voter` and `agent`."
  type        = map(object({ cidr_block = string, port = number, from = optional(set(string), ["edge", "voter"]) }))
  default     = {}
  nullable    = false

  validation {
    condition = alltrue([
      for name, it in var.outbound :
      can(regex("^[a-z]([a-z0-9-]{0,14}[a-z0-9])?$", name)) && can(cidrnetmask(it.cidr_block)) && it.port == floor(it.port) && it.port >= 1 && it.port <= 65535
    ])
    error_message = "Each rule needs a name of at most 16 lower-case letters, digits and hyphens, an IPv4 network, and a port from 1 to 65535."
  }

  validation {
    condition     = alltrue([for it in var.outbound : length(it.from) > 0 && length(setsubtract(it.from, ["edge", "voter", "agent"])) == 0])
    error_message = "`from` must have one or more of edge, voter and agent."
  }
}

variable "other_voters" {
  description = "The output `service_accounts.voter` of each other region that has voters, by region. Any voter may become the leader, and must then scale the groups here. They may also read this region's backups, and with `store`, add and remove adapters and read and write the files of jobs."
  type        = map(string)
  default     = {}

  validation {
    condition     = alltrue([for it in var.other_voters : can(regex("^[^:@]+@[^@]+\\.gserviceaccount\\.com$", it))])
    error_message = "These must be the email addresses of service accounts."
  }
}

variable "enable_iap" {
  description = "Let SSH reach all hosts through Identity-Aware Proxy, for operators with the rights to a tunnel and OS Login."
  type        = bool
  default     = true
}

variable "weights_bucket" {
  description = "The output `weights_bucket` of another region on Google Cloud, since a model version names one bucket. By default, this region gets its own."
  type        = object({ name = string })
  default     = null

  validation {
    condition     = var.weights_bucket == null || can(regex("^(b/)?[a-z0-9][a-z0-9._-]+[a-z0-9]$", var.weights_bucket.name))
    error_message = "This must be the name of a bucket, without gs://."
  }
}

variable "usage_bucket" {
  description = "The output `usage_bucket` of another region of this cloud, since `rhumb usage reconcile` reads one place. By default, edges export to this region's own. A change reaches new edges."
  type        = object({ name = string })
  default     = null

  validation {
    condition     = var.usage_bucket == null || can(regex("^[a-z0-9][a-z0-9._-]+[a-z0-9]$", var.usage_bucket.name))
    error_message = "This must be the name of a bucket, without gs://."
  }
}

variable "store" {
  description = "Create a bucket for tenants' files and batches. With several regions, also set `other_edges` and `other_agents`."
  type        = bool
  default     = false
  nullable    = false
}

variable "other_edges" {
  description = "The output `service_accounts.edge` of each other region, by region. With `store`, they may use this region's."
  type        = map(string)
  default     = {}
  nullable    = false

  validation {
    condition     = alltrue([for it in var.other_edges : can(regex("^[^:@]+@[^@]+\\.gserviceaccount\\.com$", it))])
    error_message = "These must be the email addresses of service accounts."
  }
}

variable "other_agents" {
  description = "The output `service_accounts.agent` of each other region, by region. With `store`, they may read the adapters in this region's."
  type        = map(string)
  default     = {}
  nullable    = false

  validation {
    condition     = alltrue([for it in var.other_agents : can(regex("^[^:@]+@[^@]+\\.gserviceaccount\\.com$", it))])
    error_message = "These must be the email addresses of service accounts."
  }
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

  validation {
    condition = length(var.labels) < 64 && alltrue([
      for name, value in var.labels : can(regex("^[\\p{Ll}\\p{Lo}][\\p{Ll}\\p{Lo}\\p{N}_-]{0,62}=[\\p{Ll}\\p{Lo}\\p{N}_-]{0,63}$", "${name}=${value}"))
    ])
    error_message = "Google allows 63 more labels, each with a name and a value of up to 63 lower-case letters, digits, hyphens and underscores."
  }
}
