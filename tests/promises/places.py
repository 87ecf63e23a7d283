"""Which row of the second table covers each place on a disk.

The types of the product do not list its files. So both tables look at every data directory and store afterwards, and a
place that is not named here fails them.
"""

import re

from .world import World

NOT_OF_TENANTS = None
# By the role or `store`, and the first name below its directory.
PLACES = {
    "control-plane": {
        "log": "resource tenant", "snapshots": "resource tenant", "image.redb": "resource tenant", "uploads": "resource version",
        "metering": "ledger", "history": "history",
        **dict.fromkeys(["addresses.toml", "boot", "lock", "member.toml", "quota-shares", "quota-shares-all", "starts.toml"], NOT_OF_TENANTS),
    },
    "edge": {
        "tenants": "resource tenant", "routing": "resource node", "issuers": "keys of issuers", "usage": "usage log",
        **dict.fromkeys(["quota-share", "quota-drawn", "quota-debts"], "budgets"),
        **dict.fromkeys(["used-stores", "voters"], NOT_OF_TENANTS),
    },
    "region-agent": {
        "deployments": "resource deployment", "weights": "adapter", "weights/jobs": "running job on an export",
        **dict.fromkeys(["engines", "voters"], NOT_OF_TENANTS),
    },
    "store": {"files": "files", "index": "files", "grace": "files", "jobs": "jobs", "sizes": "jobs", "active": "running batch", "responses": "responses", "rhumb-adapters": "adapter",
              "vector_stores": "vector_stores", "rhumb-vectors": "vector_stores", "indexings": "indexings",
              "transcripts": "transcripts", "exports": "exports", "gpu_jobs": "gpu_jobs", "probe": NOT_OF_TENANTS},
}
IN_DATA = re.compile(r"[^/]+/var/lib/rhumb/([^/]+)/data/(weights/jobs|[^/]+)")
IN_STORE = re.compile(r"(store)-[^/]+/(?:rhumb-jobs/)?(?:cluster-\w+/[^/]+/)?([^/]+)")


def unknown_places(world: World) -> set[str]:
    unknown = set()
    for file in world.files():
        if place := IN_DATA.match(str(file)) or IN_STORE.match(str(file)):
            owner, name = place.groups()
            if name.removesuffix(".unfinished") not in PLACES[owner]:
                unknown.add(f"{owner}: {name}")
    return unknown
