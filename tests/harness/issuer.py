"""An identity provider that a case scripts. PyJWT signs its tokens and writes its keys."""

import importlib
import json
import sys
import time
from typing import Any

import cache

from .rhumb import Rhumb
from .servers import Exchange, Server
from .waiting import eventually
from .web import Json


def load(module: str) -> Any:
    packages = cache.pip("pyjwt", "pyjwt==2.16.0", "cryptography==51.0.1").glob("lib/*/site-packages")
    sys.path += {str(path) for path in packages} - set(sys.path)
    return importlib.import_module(module)


class Signer:
    def __init__(self, name: str, algorithm: str = "ES256") -> None:
        self.name, self.algorithm, self.jwt = name, algorithm, load("jwt")
        rsa, ec, ed25519 = (load(f"cryptography.hazmat.primitives.asymmetric.{kind}") for kind in ("rsa", "ec", "ed25519"))
        self.private = {"RS256": lambda: rsa.generate_private_key(65537, 2048), "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
                        "EdDSA": ed25519.Ed25519PrivateKey.generate}[algorithm]()
        self.jwk = self.jwt.get_algorithm_by_name(algorithm).to_jwk(self.private.public_key(), as_dict=True) | {"kid": name}

    def sign(self, claims: str, **header: object) -> str:
        key = self.jwt.Key.load(self.private, self.algorithm)
        return str(self.jwt.PyJWS().encode(claims.encode(), key, self.algorithm, {"kid": self.name} | header))


class Issuer(Server):
    """It publishes the keys of `signers`, unless `instead` is set to a function that responds for them."""

    def __init__(self, *signers: Signer) -> None:
        super().__init__(self.play)
        self.url, self.signers, self.fetches = f"http://{self.address}", list(signers or [Signer("first")]), 0
        self.instead: Any = None

    def play(self, exchange: Exchange) -> None:
        if exchange.path == "/.well-known/openid-configuration":
            exchange.send(200, json.dumps({"issuer": self.url, "jwks_uri": f"http://{self.address}/keys"}))
            return
        self.fetches += 1
        if self.instead and exchange.path == "/keys":
            self.instead(exchange)
        else:
            exchange.send(200, self.jwks())

    def jwks(self) -> str:
        return json.dumps({"keys": [signer.jwk for signer in self.signers]})

    def claims(self, **claims: object) -> str:
        """A claim that is None is left out."""
        usual: Json = {"iss": self.url, "aud": "rhumb", "sub": "ann", "groups": ["ml"], "exp": int(time.time()) + 3600}
        return json.dumps({name: value for name, value in (usual | claims).items() if value is not None})

    def token(self, signer: Signer | None = None, **claims: object) -> str:
        return (signer or self.signers[0]).sign(self.claims(**claims))

    def admit(self, rhumb: Rhumb, tenant: str, *limits: object, name: str = "corp") -> str:
        """Lets the group `ml` stand for a new key, and returns its ID."""
        key = str(rhumb.json("key", "create", "--tenant", tenant)["id"])
        rhumb.run("issuer", "set", name, "--url", self.url, "--audience", "rhumb")
        rhumb.run("issuer", "allow", name, "groups=ml", "--key", key, *limits)
        eventually("the edge accepts tokens", lambda: rhumb.ask("missing", {}, self.token()).status == 404)
        return key
