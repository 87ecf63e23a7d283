"""Who has sent a request: operators find that out, a tenant only for its own, and a stranger's tokens blame nobody."""

import pytest
from harness import Sandbox, eventually, get, throughout
from harness.issuer import Issuer, Signer

SUBJECT = "ann@example.net"


@pytest.mark.short
def test_requests_are_found_by_their_sender_and_strangers_cause_no_finding(sandbox: Sandbox) -> None:
    model, _ = sandbox.model(sandbox.engine())
    acme = sandbox.tenant()
    other = sandbox.tenant()
    issuer = sandbox.enter_context(Issuer())
    key = issuer.admit(sandbox, acme.name)
    ann, bob, foreign = (sandbox.ask(model, key=it) for it in (issuer.token(sub=SUBJECT), issuer.token(sub="bob"), other.key))

    def found(*options):
        return {it["id"] for it in sandbox.json("request", "list", "--model", model, *options)["items"]}

    assert found("--key", key) == found("--issuer", "corp") == {ann.id, bob.id}
    assert found("--subject", SUBJECT) == found("--id", ann.id) == {ann.id}
    assert ann.id in found("--id", ann.chunks[0]["id"])
    assert found("--address", "127.0.0.0/8") == found("--since", "10m") == {ann.id, bob.id, foreign.id}
    assert found("--address", "192.0.2.1") == found("--until", "10m") == found("--id", "chatcmpl-none") == set()
    assert SUBJECT not in sandbox.run("request", "explain", ann.id) + get(sandbox.admin, "/metrics")[1]
    assert not sandbox.files_with(SUBJECT)

    portal = sandbox.admin_api("portal", "--level", "viewer", "--scope", "keys", "--tenant", other.name)
    own = f"/tenants/{other.name}/requests?model={model}"
    assert [it["id"] for it in portal.ok("GET", own)["items"]] == [foreign.id]
    assert not any(portal.ok("GET", f"{own}&{more}")["items"] for more in (f"key={key}", f"tenant={acme.name}", f"id={ann.id}"))
    assert [portal.call("GET", path)[0] for path in ("/requests", f"/tenants/{acme.name}/requests")] == [403, 403]

    def kinds_after(*tokens):
        assert all(sandbox.ask(model, key=token).status in (401, 403, 429) for token in tokens)
        return {it["kind"] for it in sandbox.status()["findings"] if "issuer/corp" in it.get("entities", []) or it["subject"] == acme.name}

    strangers = [issuer.token(Signer("first"), aud="other"), issuer.token(Signer("unknown")), issuer.token(sub="eve", groups=["sales"], aud="wiki")]
    throughout("nobody is blamed", lambda: not kinds_after(*strangers), 10)
    eventually("a customer's tokens do count", lambda: "tokens-rejected" in kinds_after(issuer.token(aud="other")))
