"""The machine images that the modules look for, with their ids and owners."""

IMAGES = {
    "ubuntu/images/hvm-ssd-gp3/ubuntu-noble-24.04-amd64-server-20261201": ("ami-0000000000000b0b0", "099720109477"),
    "Deep Learning Base OSS Nvidia Driver GPU AMI (Ubuntu 24.04) 20261201": ("ami-0000000000000c0da", "898082745236"),
}
# As moto reads them from the file in MOTO_AMIS_PATH.
RECORDS = [{"name": name, "ami_id": id, "owner_id": owner, "public": True, "architecture": "x86_64",
            "creation_date": "2026-12-01T00:00:00.000Z"} for name, (id, owner) in IMAGES.items()]
