"""The subjects of tokens: what each owns, and what happens to its jobs and its colleagues when it loses its rights."""

import hashlib
import json

import pytest
from harness import Sandbox, eventually, request
from harness.batches import CHAT, Batches, line
from harness.issuer import Issuer


def company(sandbox, *options):
    """Returns its name, a client with a secret key, and its issuer."""
    sandbox.offer({"m": [sandbox.engine(step=0.01, slots=2).address]})
    tenant = sandbox.tenant("--keep-files", "1d", "--keep-responses", "1d", *options)
    issuer = sandbox.enter_context(Issuer())
    key_id = issuer.admit(sandbox, tenant.name)
    return tenant.name, Batches(sandbox.edge, tenant.key), issuer, key_id


def subject_id(issuer, name):
    return hashlib.sha256(f"{issuer.url} {name}".encode()).hexdigest()[:32]


def respond(client, **fields):
    return client.call("POST", "responses", {"model": "m", "input": "hi", "max_output_tokens": 2} | fields)


def store_one_of_each(client):
    batch = client.until(client.create([line(1)]))
    return {"batch": batch, "background": respond(client, background=True)["id"], "kept": respond(client)["id"]}


def reaches(client, stored):
    """In how many of six ways the client gets at it."""
    batch = stored["batch"]
    again = {"input_file_id": batch["input_file_id"], "endpoint": CHAT, "completion_window": "24h"}
    listed = {one["id"] for kind in ("files", "batches") for one in client.call("GET", kind)["data"]}
    return sum([
        bool(listed & {batch["id"], batch["input_file_id"], batch["output_file_id"]}),
        client.send("GET", f"batches/{batch['id']}")[0] == 200,
        client.send("GET", f"files/{batch['output_file_id']}/content")[0] == 200,
        isinstance(client.call("POST", "batches", again), dict),
        client.send("GET", f"responses/{stored['background']}")[0] == 200,
        isinstance(respond(client, previous_response_id=stored["kept"]), dict),
    ])


@pytest.mark.short
def test_a_subject_has_only_its_own_until_subjects_share(sandbox: Sandbox) -> None:
    tenant, secret, issuer, key_id = company(sandbox)
    other = sandbox.enter_context(Issuer())
    sandbox.run("issuer", "set", "other", "--url", other.url, "--audience", "rhumb")
    sandbox.run("issuer", "allow", "other", "groups=ml", "--key", key_id)
    second_secret = Batches(sandbox.edge, sandbox.json("key", "create", "--tenant", tenant)["key"])
    ann, bob, other_ann = (Batches(sandbox.edge, token) for token in (issuer.token(sub="ann"), issuer.token(sub="bob"), other.token(sub="ann")))
    eventually("the edge knows all", lambda: second_secret.send("GET", "files")[0] == other_ann.send("GET", "files")[0] == 200)
    everybody = [ann, bob, other_ann, secret, second_secret]

    of_ann, of_tenant = store_one_of_each(ann), store_one_of_each(secret)
    assert [reaches(client, of_ann) for client in everybody] == [6, 0, 0, 0, 0]
    assert [reaches(client, of_tenant) for client in everybody] == [0, 0, 0, 6, 6]

    sandbox.run("tenant", "set", tenant, "--subjects-share")
    eventually("subjects share", lambda: reaches(bob, of_tenant) == 6)
    shared = store_one_of_each(ann)
    assert [reaches(client, shared) for client in everybody] == [6] * 5
    assert [reaches(client, of_ann) for client in everybody] == [6, 0, 0, 0, 0], "what she has stored before stays hers"

    sandbox.run("tenant", "set", tenant, "--keep-files", "0s", "--yes")
    eventually("nothing names her any more", lambda: not list(sandbox.data.glob(f"stores/*/*/*/*/{tenant}.*")))


@pytest.mark.short
def test_a_job_waits_while_its_subject_is_suspended_and_ends_with_its_rule(sandbox: Sandbox) -> None:
    tenant, _, issuer, key_id = company(sandbox)
    ann, bob = (Batches(sandbox.edge, issuer.token(sub=name)) for name in ("ann", "bob"))
    batch = ann.create(line(number, {"max_tokens": 50, "ignore_eos": True}) for number in range(2_000))
    eventually("it runs", lambda: ann.completed(batch))
    trace = sandbox.json("request", "explain", batch)
    assert (trace["key"], trace["subject"], trace["steps"][0]["job"]) == (key_id, subject_id(issuer, "ann"), batch)
    assert f"as {batch}" in sandbox.run("request", "explain", trace["steps"][0]["created_by"])

    def shown():
        return sandbox.json("batch", "show", batch)

    sandbox.run("tenant", "suspend", tenant, "--subject", trace["subject"])
    eventually("it waits", lambda: "subject of this token is suspended" in (shown()["waits_for"] or ""))
    assert ann.call("GET", "files") == "key_suspended" and isinstance(respond(bob), dict)
    sandbox.run("tenant", "unsuspend", tenant, "--subject", trace["subject"])
    lines = shown()["completed"]
    eventually("it goes on", lambda: shown()["completed"] > lines)

    # Her key and its other rule stay.
    sandbox.run("issuer", "allow", "corp", "sub=ann", "--key", key_id)
    sandbox.run("issuer", "disallow", "corp", "groups=ml")
    ended = ann.until(batch, "cancelled")
    assert {one["error"]["code"] for one in ann.results(ended, "error").values()} == {"batch_cancelled"}


def test_a_subject_that_abuses_its_token_is_suspended_alone(sandbox: Sandbox) -> None:
    sandbox.run("guard", "set", "words", "--pattern", "swordfish")
    tenant, _, issuer, key_id = company(sandbox, "--guards", "words", "--suspend-suspicious-keys")
    clients = {name: Batches(sandbox.edge, issuer.token(sub=name)) for name in ["mallory", *map(str, range(20))]}
    for name, client in clients.items():
        for _ in range(55 if name == "mallory" else 5):
            assert respond(client, input="swordfish", background=True) in ("content_policy_violation", "key_suspended")
    eventually("the edge rejects her", lambda: respond(clients["mallory"]) == "key_suspended", 120)
    assert [name for name, client in clients.items() if not isinstance(respond(client), dict)] == ["mallory"]
    [listed] = sandbox.json("key", "list", "--suspicious")
    assert (listed["id"], listed["suspended"], listed["suspicion"]["subject"]) == (key_id, False, subject_id(issuer, "mallory"))
    assert sandbox.json("tenant", "show", tenant)["suspended_subjects"] == [subject_id(issuer, "mallory")]
    assert not sandbox.files_with('"swordfish"')


@pytest.mark.short
def test_the_results_of_a_batch_do_not_come_back_from_the_cache_once_they_are_deleted(sandbox: Sandbox) -> None:
    _, api, _, _ = company(sandbox, "--cache", "10m")
    text = line(1, {"temperature": 0})

    def status():
        with request(sandbox.edge, CHAT, json.loads(text)["body"], key=api.key) as response:
            return response.getheader("cache-status")

    batch = api.until(api.create([text]))
    assert status() == "rhumb; hit"
    assert api.call("DELETE", f"files/{batch['output_file_id']}")["deleted"]
    assert status() == "rhumb; fwd=miss"
