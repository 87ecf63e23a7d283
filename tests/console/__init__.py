"""The console in Chromium, with axe-core and a real provider of OpenID Connect."""
