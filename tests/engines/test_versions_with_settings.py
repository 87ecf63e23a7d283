"""Versions of the built-in engine with a context length and defaults, behind an edge."""

import json

import pytest
from harness import Sandbox, eventually, request, tools

VARIANTS = tools.MODEL / "variants"


def deploy(sandbox: Sandbox, model: str, variant: str, *settings: str) -> None:
    sandbox.run("model", "add", model, VARIANTS / variant, "--name", "v1", *settings)
    sandbox.run("deployment", "set", model, "--version", "v1", "--regions", "us-east", "--min", 1, "--max", 1, "--yes")


def post(sandbox: Sandbox, path: str, body: dict, key: str | None = None) -> tuple[int, dict]:
    with request(sandbox.edge, path, body, key=key or sandbox.key) as response:
        return response.status, json.load(response)


@pytest.mark.short
def test_a_version_cuts_the_texts_of_clients_but_never_those_of_a_guard(sandbox: Sandbox) -> None:
    deploy(sandbox, "triage", "bert", "--context-length", "64", "--truncate")
    assert "v1 runs with: --context-length=64 --truncate" in sandbox.run("model", "show", "triage")
    long = {"model": "triage", "input": "a " * 100}
    eventually("it serves", lambda: post(sandbox, "/classify", long)[0] == 200)
    assert post(sandbox, "/classify", long)[1]["usage"]["prompt_tokens"] == 64

    sandbox.run("guard", "set", "triage", "--model", "triage", "--speaks", "classify")
    key = sandbox.tenant("--guards", "triage").key

    def scores(text: str) -> dict:
        status, verdict = post(sandbox, "/v1/moderations", {"input": text}, key)
        return verdict["results"][0]["category_scores"] if status == 200 else {}

    # The texts differ only beyond the context.
    first = eventually("the guard has its model", lambda: scores("a " * 100 + "b " * 100))
    assert first != eventually("it has a second verdict", lambda: scores("a " * 100 + "7 " * 100))


def test_cohere_s_embeddings_are_billed_by_the_tokens_that_a_cut_leaves(sandbox: Sandbox) -> None:
    deploy(sandbox, "vectors", "embedder", "--context-length", "16")
    body = {"model": "vectors", "texts": ["a " * 100], "input_type": "search_document"}
    eventually("it rejects a long text", lambda: post(sandbox, "/v2/embed", body)[0] == 400)
    tenant, key = sandbox.tenant()
    assert len(post(sandbox, "/v2/embed", body | {"truncate": "END"}, key)[1]["embeddings"]["float"]) == 1
    eventually("it is billed", lambda: sandbox.billed(tenant) == [16, 0])


def test_settings_that_cannot_work_are_rejected_before_they_are_stored(sandbox: Sandbox) -> None:
    for settings, cause in [(["--context-length", "9000"], "from 2 to 128"), (["--default", "top_k=5"], "not for this kind"),
                            (["--truncate", "--engine", "vllm"], "cannot be used with")]:
        assert cause in sandbox.attempt("model", "add", "bad", VARIANTS / "embedder", *settings).stderr
