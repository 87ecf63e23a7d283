terraform {
  # Write-only arguments, which keep secrets out of the state.
  required_version = ">= 1.11"

  required_providers {
    azurerm = { source = "hashicorp/azurerm", version = "~> 4.74" }
    # tflint-ignore: terraform_unused_required_providers # The module `host` uses it, and tests configure it.
    rhumb = { source = "terraform.local/rhumb/rhumb", version = ">= 0.1" }
  }
}
