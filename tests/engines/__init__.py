"""Rhumb in front of engines that nobody has patched, mocks that break on command, and strict servers."""
