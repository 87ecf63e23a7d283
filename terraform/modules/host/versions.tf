terraform {
  # Write-only arguments, which keep secrets out of the state.
  required_version = ">= 1.11"

  required_providers {
    rhumb = { source = "terraform.local/rhumb/rhumb", version = ">= 0.1" }
  }
}
