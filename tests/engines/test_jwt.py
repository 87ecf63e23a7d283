"""Callers with tokens from PyJWT, and an issuer that rotates its keys, fails and misbehaves."""

import base64
import collections
import contextlib
import gzip
import hashlib
import hmac
import http.client
import json
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import cache
import pytest
from harness import Cluster, Sandbox, eventually, request
from harness.issuer import Issuer, Signer, load
from harness.processes import is_alive
from harness.servers import stream

OK, INVALID, UNAVAILABLE = (200, None), (401, "invalid_api_key"), (503, "issuer_unavailable")


def outcome(rhumb, token):
    with request(rhumb.edge, "/v1/models", key=token) as raw:
        return raw.status, json.load(raw).get("error", {}).get("code")


def base64url(data):
    return base64.urlsafe_b64encode(data if isinstance(data, bytes) else data.encode()).decode().rstrip("=")


def forged(claims, sign=lambda message: b"", **header):
    """PyJWT refuses to make these."""
    message = f"{base64url(json.dumps(header))}.{base64url(claims)}"
    return f"{message}.{base64url(sign(message.encode()))}"


def explained(sandbox, token):
    command = [sandbox.binary, "issuer", "test", "corp", *sandbox.at]
    return subprocess.run(command, input=f"Bearer {token}\r\n", capture_output=True, text=True, check=False)


@pytest.mark.short
def test_a_token_stands_for_the_key_of_its_rule_and_a_bad_one_for_none(sandbox: Sandbox) -> None:
    signers = [Signer(algorithm, algorithm) for algorithm in ("RS256", "ES256", "EdDSA")]
    issuer, other, engine = sandbox.enter_context(Issuer(*signers)), sandbox.enter_context(Issuer(Signer("ES256"))), sandbox.stage()
    sandbox.offer({"m": [engine.address]})
    tenant, now, rsa = sandbox.tenant().name, int(time.time()), signers[0]
    other.admit(sandbox, tenant, name="other")
    key = issuer.admit(sandbox, tenant)
    good = [*map(issuer.token, signers), issuer.token(aud=["account", "rhumb"]), issuer.token(groups="ml"), issuer.token(exp=now + 600.5),
            issuer.token(nbf=now + 50, iat=now + 50), issuer.token(groups=[f"{number:036}" for number in range(200)] + ["ml"])]
    assert [sandbox.ask(key=token).is_done for token in good] == [True] * len(good)
    with request(sandbox.edge, "/v1/models", headers={"x-api-key": good[0]}) as raw:
        assert raw.status == 200

    formats, claims = load("cryptography.hazmat.primitives.serialization"), issuer.claims()
    pem = rsa.private.public_key().public_bytes(formats.Encoding.PEM, formats.PublicFormat.SubjectPublicKeyInfo)
    head, _, signature = good[0].split(".")
    bad = {"none": forged(claims, alg="none"), "no signature": forged(claims, alg="RS256", kid="RS256"),
           "HS256 with the public key": forged(claims, lambda message: hmac.digest(pem, message, "sha256"), alg="HS256", kid="RS256"),
           "other claims": f"{head}.{base64url(issuer.claims(sub='root'))}.{signature}",
           "another issuer's key": issuer.token(other.signers[0]),
           "its own key": other.signers[0].sign(claims, jwk=other.signers[0].jwk, jku=f"{other.url}/keys"),
           "a duplicate": rsa.sign(f'{{"sub": "root", {claims[1:]}'), "crit": rsa.sign(claims, crit=["x"], x=1),
           "17 KiB": issuer.token(padding="a" * 13_000), "dots": "..", "deep": rsa.sign(f'{{"a": {"[" * 5000}{"]" * 5000}, {claims[1:]}')}
    changes = [{"aud": ["a", "b"]}, {"aud": "rhumb2"}, {"iss": issuer.url + "/"}, {"exp": str(now + 600)}, {"nbf": now + 600}, {"sub": ""},
               *({name: None} for name in ("iss", "aud", "sub", "exp"))]
    bad |= {str(change): issuer.token(**change) for change in changes}
    assert {name: outcome(sandbox, token) for name, token in bad.items()} == dict.fromkeys(bad, INVALID)
    assert other.fetches == 1, "no token can name keys"
    assert outcome(sandbox, issuer.token(exp=now - 61)) == (401, "token_expired")
    for groups in None, ["ML"], "html", {"ml": True}:
        assert outcome(sandbox, issuer.token(groups=groups)) == (403, "no_matching_rule"), groups
    assert key in explained(sandbox, good[0]).stdout and "`aud`" in explained(sandbox, issuer.token(aud="a")).stderr

    for path in "/v1/models?access_token=", "/v1/realtime?model=m&api_key=", "/v1/models/", "/v1/":
        with request(sandbox.edge, path + good[0]) as raw:
            assert raw.status >= 400, path
        with request(sandbox.edge, path + good[0], key=sandbox.key) as raw:
            explanation = sandbox.attempt("request", "explain", raw.getheader("x-request-id"), "--json").stdout
        assert signature not in explanation, path
    assert not sandbox.files_with(signature) and signature not in str(engine.bodies)

    # The edge remembers each of these tokens when it is to be rejected.
    ending = issuer.token(exp=(ends := time.time() + 0.5) - 60)
    assert outcome(sandbox, ending) == OK or time.time() > ends
    eventually("it has expired", lambda: outcome(sandbox, ending) == (401, "token_expired"))
    sandbox.run("issuer", "disallow", "other", "groups=ml")
    sandbox.run("key", "revoke", key)
    for token, expected in (good[0], INVALID), (other.token(), (403, "no_matching_rule")):
        eventually(f"it gets {expected}", lambda token=token, expected=expected: outcome(sandbox, token) == expected, 10)


@pytest.mark.short
def test_a_rotation_rejects_nothing_and_an_edge_restarts_alone(cluster: Cluster) -> None:
    issuer, new, host = cluster.enter_context(Issuer()), Signer("second"), cluster.hosts["c1"]
    issuer.admit(cluster, "all")
    withdrawn = issuer.token()
    assert outcome(cluster, withdrawn) == OK
    # Like Dex, it signs with a key as soon as it has one.
    issuer.signers = [new]
    with ThreadPoolExecutor(20) as pool:
        outcomes = set(pool.map(lambda number: outcome(cluster, issuer.token(sub=str(number))), range(100)))
    assert (outcomes, issuer.fetches, outcome(cluster, withdrawn)) == ({OK}, 2, INVALID)

    issuer.instead = lambda exchange: exchange.send(503)
    eventually("the rule is on disk", lambda: any(
        it.is_file() and it.suffix != ".unfinished" and b"groups" in it.read_bytes() for it in (host.root / "var/lib/rhumb/edge").rglob("*")))
    host.kill()
    host.start("edge")
    eventually("the edge accepts a new token", lambda: outcome(cluster, issuer.token(sub="bob")) == OK)
    issuer.signers.append(third := Signer("third"))
    assert (outcome(cluster, issuer.token(third)), outcome(cluster, issuer.token(sub="cy"))) == (UNAVAILABLE, OK)
    issuer.instead = None
    eventually("the edge has the new key", lambda: outcome(cluster, issuer.token(third)) == OK, 20)


def test_a_key_that_was_withdrawn_while_an_edge_was_down_is_dropped_at_its_start(cluster: Cluster) -> None:
    issuer, host = cluster.enter_context(Issuer()), cluster.hosts["c1"]
    issuer.admit(cluster, "all")
    leaked, issuer.signers = issuer.token(), [Signer("second")]
    host.kill("edge")
    host.start("edge")
    eventually("the edge fetches unasked", lambda: issuer.fetches == 2, 20)
    eventually("it rejects the token", lambda: outcome(cluster, leaked) == INVALID, 20)


@pytest.mark.short
def test_a_withdrawn_key_is_dropped_when_its_issuer_is_added_again_beside_another_with_its_url(cluster: Cluster) -> None:
    kept = Signer("second")
    issuer = cluster.enter_context(Issuer(Signer("first"), kept))
    issuer.admit(cluster, "all")
    cluster.run("issuer", "set", "other", "--url", issuer.url, "--audience", "other")
    leaked = issuer.token(issuer.signers[0])
    assert outcome(cluster, leaked) == OK
    issuer.signers = [kept]
    cluster.run("issuer", "remove", "corp", "--yes")
    issuer.admit(cluster, "all")
    eventually("the edge rejects the token", lambda: outcome(cluster, leaked) == INVALID, 20)


def test_10_000_unknown_key_ids_cause_one_fetch(cluster: Cluster) -> None:
    issuer, outcomes = cluster.enter_context(Issuer()), collections.Counter()
    issuer.admit(cluster, "all")
    tokens = [forged(issuer.claims(), lambda _: bytes(64), alg="ES256", kid=str(number)) for number in range(10_000)]
    began = time.monotonic()
    with contextlib.closing(http.client.HTTPConnection(cluster.edge)) as connection:
        for token in tokens:
            connection.request("GET", "/v1/models", headers={"authorization": f"Bearer {token}"})
            (response := connection.getresponse()).read()
            outcomes[response.status, response.getheader("x-should-retry")] += 1
    seconds, fetches = time.monotonic() - began, issuer.fetches - 1
    print(f"{fetches} fetches in {seconds:.1f} s")
    # Even the first may succeed later, since a CDN may have sent an old key set.
    assert outcomes == {(401, "true"): 10_000} and 1 <= fetches <= 1 + seconds // 30
    assert outcome(cluster, issuer.token(sub="bob")) == OK


def test_a_bad_key_set_leaves_the_last_keys_valid(cluster: Cluster) -> None:
    new, over = Signer("new"), threading.Event()
    cluster.callback(over.set)
    ways = {"empty": lambda exchange: exchange.send(200, '{"keys": []}'), "html": lambda exchange: exchange.send(200, "<html>"),
            "huge": lambda exchange: exchange.send(200, json.dumps({"keys": [new.jwk], "a": "a" * (2 << 20)})),
            "redirected": lambda exchange: exchange.begin(302, {"location": "/moved"}),
            "slow": lambda exchange: exchange.begin(200) or over.wait()}
    for name, instead in ways.items():
        issuer = cluster.enter_context(Issuer())
        issuer.admit(cluster, "all", name=name)
        issuer.instead = instead
        issuer.signers.append(new)
        with ThreadPoolExecutor(1) as pool:
            unknown = pool.submit(outcome, cluster, issuer.token(new))
            eventually("the edge asks", lambda issuer=issuer: issuer.fetches > 1)
            assert outcome(cluster, issuer.token(sub="bob")) == OK and not (name == "slow" and unknown.done()), name
            assert unknown.result() == UNAVAILABLE, name


def test_keys_are_fetched_from_an_issuer_that_has_only_the_type_of_kubernetes(sandbox: Sandbox) -> None:
    issuer = sandbox.enter_context(Issuer())
    kind = "application/jwk-set+json"
    issuer.instead = lambda exchange: exchange.send(200, issuer.jwks(), kind) if kind in exchange.headers["accept"] else exchange.send(406)
    issuer.admit(sandbox, sandbox.tenant().name)
    assert outcome(sandbox, issuer.token()) == OK


def test_a_key_set_may_be_compressed_and_in_standard_base64(sandbox: Sandbox) -> None:
    issuer = sandbox.enter_context(Issuer(Signer("r", "RS256")))
    key = issuer.signers[0].jwk
    body = gzip.compress(json.dumps({"keys": [key | {"n": base64.b64encode(base64.urlsafe_b64decode(key["n"] + "==")).decode()}]}).encode())

    def respond(exchange):
        exchange.begin(200, {"content-encoding": "gzip", "content-length": len(body)})
        exchange.wfile.write(body)

    issuer.instead = respond
    issuer.admit(sandbox, sandbox.tenant().name)
    assert outcome(sandbox, issuer.token()) == OK


def test_each_subject_has_its_own_limits_and_usage(sandbox: Sandbox) -> None:
    usage = {"prompt_tokens": 5, "completion_tokens": 2}
    sandbox.offer({"m": [sandbox.stage(generate=lambda _: (200, stream({"content": "Hi"}, usage=usage))).address]})
    issuer, tenant = sandbox.enter_context(Issuer()), sandbox.tenant().name
    issuer.admit(sandbox, tenant, "--requests-per-minute", 2)
    statuses = [sandbox.ask(key=issuer.token(sub=subject, jti=str(at))).status for at, subject in enumerate(["ann"] * 3 + ["bob"])]
    assert statuses == [200, 200, 429, 200], "a new token has no new limits"

    # An edge that stops exports its records.
    [edge] = [one["pid"] for one in sandbox.json("sandbox", "ps") if one["role"] == "edge"]
    os.kill(edge, signal.SIGTERM)
    eventually("the edge has stopped", lambda: not is_alive(edge))
    query = f"SELECT subject, sum(prompt_tokens + completion_tokens) FROM '{sandbox.data}/**/*.parquet' WHERE tenant = '{tenant}' GROUP BY ALL"
    command = [cache.pip("duckdb", "duckdb==2.0.1") / "bin/python", "-c", f"import duckdb, json; print(json.dumps(duckdb.sql({query!r}).fetchall()))"]
    assert dict(json.loads(subprocess.check_output(command))) == {
        hashlib.sha256(f"{issuer.url} {subject}".encode()).hexdigest()[:32]: tokens for subject, tokens in {"ann": 14, "bob": 7}.items()}
