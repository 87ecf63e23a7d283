"""The recipes of the manual for identity providers. Kubernetes is real. The others have the headers and claims that their
documentation shows, and are signed by PyJWT."""

import json
import time
from typing import NamedTuple

import pytest
from harness import Sandbox, eventually, kubernetes, request
from harness.issuer import Issuer, Signer


class Recipe(NamedTuple):
    url: str
    options: list[str]
    rule: str
    claims: dict
    # Changes to the claims, each with the error that it must get.
    rejected: list[tuple[dict, str]]
    header: dict = {}


ENTRA_TENANT = "aaaabbbb-0000-cccc-1111-dddd2222eeee"
ENTRA_API = "00001111-aaaa-2222-bbbb-3333cccc4444"
INVALID, NO_RULE = "invalid_api_key", "no_matching_rule"
RECIPES = {
    "entra": Recipe(
        f"https://login.microsoftonline.com/{ENTRA_TENANT}/v2.0", ["--audience", ENTRA_API], "roles=Inference",
        {"aud": ENTRA_API, "azp": "11112222-bbbb-3333-cccc-4444dddd5555", "azpacr": "1", "oid": "22223333-cccc-4444-dddd-5555eeee6666",
         "sub": "22223333-cccc-4444-dddd-5555eeee6666", "roles": ["Reader", "Inference"], "tid": ENTRA_TENANT, "ver": "2.0"},
        # Without `requestedAccessTokenVersion`, and for a person in more than 200 groups.
        [({"iss": f"https://sts.windows.net/{ENTRA_TENANT}/", "aud": f"api://{ENTRA_API}", "ver": "1.0"}, INVALID),
         ({"roles": None, "_claim_names": {"groups": "src1"}}, NO_RULE)],
        {"x5t": "first"}),
    "okta": Recipe(
        "https://acme.okta.example/oauth2/default", ["--audience", "api://default"], "groups=ml",
        {"ver": 1, "jti": "AT.0mP4JKAZX1iACIT4", "aud": "api://default", "cid": "0oa1", "uid": "00u1", "scp": ["openid"],
         "sub": "ann@example.com", "groups": ["Everyone", "ml"]},
        # Of the org server, and without the added claim.
        [({"iss": "https://acme.okta.example", "aud": "https://acme.okta.example"}, INVALID), ({"groups": None}, NO_RULE)],
        {"typ": None}),
    "google": Recipe(
        "https://accounts.google.com", ["--audience", "rhumb"], "email=job@acme.iam.gserviceaccount.com",
        {"aud": "rhumb", "azp": "107517467455664443765", "sub": "107517467455664443765", "email": "job@acme.iam.gserviceaccount.com",
         "email_verified": True},
        # Without `--include-email`, and of a stranger.
        [({"email": None, "email_verified": None}, NO_RULE), ({"email": "job@other.iam.gserviceaccount.com"}, NO_RULE)]),
    "cognito": Recipe(
        "https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_EXAMPLE", ["--audience", "1example23456789", "--audience-claim", "client_id"],
        "scope=rhumb/infer",
        {"sub": "1example23456789", "token_use": "access", "scope": "rhumb/read rhumb/infer", "version": 2, "client_id": "1example23456789"},
        # Of another app client, and an ID token.
        [({"client_id": "2example"}, INVALID), ({"client_id": None, "aud": "1example23456789", "token_use": "id"}, INVALID)],
        {"typ": None}),
}


def error_for(sandbox, token):
    with request(sandbox.edge, "/v1/models", key=token) as raw:
        return json.load(raw).get("error", {}).get("code")


def allow(sandbox, name, rule):
    sandbox.run("issuer", "allow", name, rule, "--key", sandbox.json("key", "create", "--tenant", sandbox.facts["tenant"], "--no-secret")["id"])


@pytest.mark.short
def test_each_recipe_lets_in_the_tokens_of_its_provider_and_not_their_neighbours(sandbox: Sandbox) -> None:
    # Only their keys are on loopback.
    signer = Signer("first", "RS256")
    keys = sandbox.enter_context(Issuer(signer))
    now = int(time.time())

    def token(recipe, change={}):
        claims = {"iss": recipe.url, "iat": now, "exp": now + 3600} | recipe.claims | change
        return signer.sign(json.dumps({name: value for name, value in claims.items() if value is not None}), **recipe.header)

    for name, recipe in RECIPES.items():
        sandbox.run("issuer", "set", name, "--url", recipe.url, "--jwks-url", f"{keys.url}/keys", *recipe.options)
        allow(sandbox, name, recipe.rule)
        eventually(f"the tokens of {name} are accepted", lambda: error_for(sandbox, token(recipe)) is None)
        assert [error_for(sandbox, token(recipe, change)) for change, _ in recipe.rejected] == [error for _, error in recipe.rejected], name
    assert error_for(sandbox, token(RECIPES["google"], {"iss": "accounts.google.com"})) is None

    sandbox.run("issuer", "set", "cognito", "--audience-claim", "aud")
    eventually("its access tokens have no `aud`", lambda: error_for(sandbox, token(RECIPES["cognito"])) == INVALID)
    for bad in "no certificate", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----", "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----":
        (file := sandbox.directory / "ca.pem").write_text(bad)
        sandbox.fails("certificates in PEM", "issuer", "set", "okta", "--ca-file", file)


@pytest.mark.isolated(needs=[kubernetes.install])
def test_kubernetes_is_discovered_with_its_own_ca(new_sandbox: Sandbox) -> None:
    with kubernetes.Cluster() as k8s:
        sandbox = new_sandbox.start()
        k8s.kubectl("create", "clusterrolebinding", "oidc-discovery", "--clusterrole", "system:service-account-issuer-discovery",
                    "--group", "system:unauthenticated")
        url = json.loads(k8s.kubectl("get", "--raw", "/.well-known/openid-configuration"))["issuer"]
        sandbox.run("issuer", "set", "k8s", "--url", url, "--audience", "rhumb")
        allow(sandbox, "k8s", "kubernetes.io.namespace=default")

        def token(*options):
            return k8s.kubectl("create", "token", "default", *options).strip()

        good = token("--audience", "rhumb")
        eventually("the edge does not trust the API server", lambda: error_for(sandbox, good) == "issuer_unavailable")
        sandbox.run("issuer", "set", "k8s", "--ca-file", k8s.directory / "certs/apiserver.crt")
        eventually("it does", lambda: error_for(sandbox, good) is None)
        assert error_for(sandbox, token()) == INVALID, "that one is for the API server"
        assert error_for(sandbox, token("--audience", "rhumb", "--namespace", "kube-system")) == NO_RULE
        sandbox.run("issuer", "set", "k8s", "--no-ca")
        eventually("the keys from that CA are dropped", lambda: error_for(sandbox, good) == "issuer_unavailable")
