"""The global name, with dig, delv, Unbound, Pebble, moto and OpenAI's SDK.

Each case has a network namespace with nothing but loopback, so it can use ports 53 and 443. They need Debian's
bind9-dnsutils and pebble, and a rhumb with the default features.
"""
