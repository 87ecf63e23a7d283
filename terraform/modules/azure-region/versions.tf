terraform {
  # Write-only arguments, which keep secrets out of the state.
  required_version = ">= 1.11"

  required_providers {
    azurerm = { source = "hashicorp/azurerm", version = "~> 4.74" }
    # The tests configure it for the module `host`.
    # tflint-ignore: terraform_unused_required_providers
    rhumb = { source = "terraform.local/rhumb/rhumb", version = ">= 0.1" }
  }
}
