terraform {
  required_version = ">= 1.11"

  required_providers {
    aws    = { source = "hashicorp/aws", version = "~> 6.20" }
    google = { source = "hashicorp/google", version = "~> 7.33" }
    rhumb  = { source = "terraform.local/rhumb/rhumb", version = ">= 0.1" }
  }
}
