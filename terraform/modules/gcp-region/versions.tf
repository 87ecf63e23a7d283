terraform {
  # Write-only arguments, which keep secrets out of the state.
  required_version = ">= 1.11"

  required_providers {
    google = { source = "hashicorp/google", version = "~> 7.33" }
    # The tests configure it for the module `host`.
    # tflint-ignore: terraform_unused_required_providers
    rhumb = { source = "terraform.local/rhumb/rhumb", version = ">= 0.1" }
  }
}
