"""Vector stores with real parts: OpenAI's SDK, MiniLM and its reranker, a converter, an S3 server, and pgvector."""

import json
import math
import os
import subprocess

import pytest
from harness import eventually, free_port, tools
from harness.agent_model import AgentModel
from harness.postgres import start_postgres
from harness.seaweedfs import CREDENTIALS, SeaweedFS
from harness.vector_stores import Embedder, VectorStores, deploy_search, reader

from .hosted_tools import Customer, add_model, items, library, start_server, until_edge_follows
from .test_tool_kills import with_store

RERANKER = "cross-encoder/ms-marco-MiniLM-L6-v2"
QUESTIONS = {
    "How do I replace a leaked key?": "tasks/tenants.md",
    "What happens to a stream when its GPU dies?": "concepts/resumes.md",
    "How can I get the cluster back after losing all voters?": "tasks/backups.md",
    "Can I buy cheaper GPUs first?": "tasks/hardware.md",
    "Which regions may see the prompts of a customer?": "tasks/tenants.md",
}
# With `_strict_response_validation`, the SDK checks each response against its types.
APPLICATION = """
import openai

client = openai.OpenAI(_strict_response_validation=True, max_retries=0)
stores = client.vector_stores
store = stores.create(name="knowledge_base", expires_after={"anchor": "last_active_at", "days": 1}, metadata={"team": "pilots"})
file = stores.files.upload_and_poll(vector_store_id=store.id, file=("tides.txt", b"High water is at noon."))
assert file.status == "completed", file
batch = stores.file_batches.upload_and_poll(store.id, files=[(f"{number}.md", b"Buoy %d is red." % number) for number in range(25)])
assert batch.status == "completed" and batch.file_counts.completed == 25, batch
assert len({it.id for it in stores.files.list(store.id, limit=7)}) == 26
assert len(list(stores.file_batches.list_files(batch.id, vector_store_id=store.id, order="asc", filter="completed"))) == 25
names = [it.id for it in stores.files.list(store.id)]
assert [it.id for it in stores.files.list(store.id, before=names[3], limit=2)] == names[1:3]
assert [it.filename for it in stores.search(store.id, query="a", filters={"type": "in", "property": "filename", "value": ["7.md"]})] == ["7.md"]
assert stores.update(store.id, name="pilot book").metadata == {"team": "pilots"} and [it.name for it in stores.list()] == ["pilot book"]
assert stores.files.update(file.id, vector_store_id=store.id, attributes={"tidal": True}).attributes == {"tidal": True}
assert [it.text for it in stores.files.content(file.id, vector_store_id=store.id)] == ["High water is at noon."]
assert [it.filename for it in stores.search(store.id, query="buoy", filters={"type": "eq", "key": "tidal", "value": True})] == ["tides.txt"]

request = {"model": "m", "input": "When is high water?", "tools": [{"type": "file_search", "vector_store_ids": [store.id], "max_num_results": 1}]}
with client.responses.stream(**request) as stream:
    assert "response.file_search_call.completed" in [event.type for event in stream]
    streamed = stream.get_final_response()
for response in streamed, client.responses.create(**request):
    call, message = response.output
    assert call.type == "file_search_call" and "at noon" in response.output_text, response
    assert [it.file_id for it in message.content[0].annotations] == [file.id], message
assert client.responses.create(**request | {"input": [*response.output, {"role": "user", "content": "And again?"}]}).status == "completed"
assert stores.files.delete(file.id, vector_store_id=store.id).deleted and stores.delete(store.id).deleted
"""


def run_application(cluster):
    deploy_search(cluster, cluster.enter_context(Embedder()))
    cluster.until_server(cluster.add(cluster.enter_context(AgentModel()).address, "--region", "us-east"), state="serving")
    env = {"OPENAI_BASE_URL": f"http://{cluster.edge}/v1", "OPENAI_API_KEY": reader(cluster)[1].key}
    subprocess.run([tools.openai(), "-c", APPLICATION], env=os.environ | env, check=True, timeout=120)


@pytest.mark.short
def test_an_application_of_the_sdk_runs(cluster):
    with_store(cluster)
    run_application(cluster)


@pytest.mark.isolated(needs=[tools.seaweedfs, tools.openai])
def test_it_also_runs_on_a_real_s3_server(new_cluster):
    store = SeaweedFS(new_cluster)
    cluster = new_cluster.start(CREDENTIALS | {"AWS_ENDPOINT": f"http://{store.address}", "AWS_ALLOW_HTTP": "true"})
    cluster.run("region", "set", "us-east", "--store", "s3://files?region=us-east-1")
    run_application(cluster)
    assert "segment." not in store.listing()


def pdf(text):
    page = f"BT /F1 12 Tf 72 720 Td ({text}) Tj ET"
    objects = ["<</Type/Catalog/Pages 2 0 R>>", "<</Type/Pages/Kids[3 0 R]/Count 1>>",
               "<</Type/Page/Parent 2 0 R/MediaBox[0 0 612 792]/Contents 4 0 R/Resources<</Font<</F1 5 0 R>>>>>>",
               f"<</Length {len(page)}>>\nstream\n{page}\nendstream", "<</Type/Font/Subtype/Type1/BaseFont/Helvetica>>"]
    return "%PDF-1.4\n" + "".join(f"{at} 0 obj\n{it}\nendobj\n" for at, it in enumerate(objects, 1)) + "trailer\n<</Root 1 0 R>>\n%%EOF\n"


@pytest.mark.alone
def test_the_sandbox_answers_questions_from_its_manual_and_from_a_pdf(new_sandbox):
    sandbox = new_sandbox.start("--regions", "us-east", "--rtt", "0", "--search", "--also", RERANKER)
    api, path = VectorStores(sandbox.edge, sandbox.key), f"vector_stores/{sandbox.facts['vector_store']}"

    def answered():
        pages = {}
        for question in QUESTIONS:
            found = api.call("POST", f"{path}/search", {"query": question, "max_num_results": 3})["data"]
            pages[question] = [it["filename"] for it in found]
            print(f"{question} {pages[question]}\n    {found[0]['score']:.2f} {found[0]['content'][0]['text'][:200]!r}")
        return sum(page in pages[question] for question, page in QUESTIONS.items())

    assert answered() >= 4
    port = free_port()
    sandbox.spawn("converter", [tools.markitdown(), "--http", "--host", "127.0.0.1", "--port", port])
    sandbox.run("tool", "create", "documents", "--url", f"http://127.0.0.1:{port}/mcp", "--calls", "convert_to_markdown", "--serves", "convert", "--repeatable")
    eventually("the converter is up", lambda: sandbox.attempt("tool", "test", "documents").returncode == 0)
    [tenant] = [it["id"].partition("/")[2] for it in sandbox.json("get", "tenant")]
    sandbox.run("tenant", "set", tenant, "--reranker", RERANKER, "--tools", "documents")
    until_edge_follows(sandbox)
    for question in QUESTIONS:
        found = api.call("POST", f"{path}/search", {"query": question, "max_num_results": 50})["data"]
        direct = api.call("POST", "rerank", {"model": RERANKER, "query": question, "documents": [it["content"][0]["text"] for it in found]})
        scores = [1 / (1 + math.exp(-it["relevance_score"])) for it in sorted(direct["results"], key=lambda it: it["index"])]
        assert len(found) == 50
        assert [it["score"] for it in found] == pytest.approx(scores, abs=1e-4)
        assert scores == pytest.approx(sorted(scores, reverse=True), abs=1e-4)
    assert api.attach(path, api.document(pdf("The harbour master keeps a parrot."), "harbour.pdf"))["status"] == "completed"
    assert api.search(path, "Who has a bird?")[0] == "The harbour master keeps a parrot."


def test_the_manuals_server_searches_pgvector_and_keeps_tenants_apart(sandbox):
    add_model(sandbox)
    embedder = sandbox.enter_context(Embedder())
    env = {"DATABASE": start_postgres(sandbox), "OPENAI_BASE_URL": f"http://{embedder.address}/v1", "OPENAI_API_KEY": "none", "EMBEDDER": "m"}
    address = start_server(sandbox, library(), "PORT", **env)
    sandbox.run("tool", "create", "library", "--url", f"http://{address}/mcp", "--calls", "search", "--serves", "file_search", "--repeatable")
    owner, other = (Customer(sandbox, "--tools", "library") for _ in range(2))
    files = {"tides.md": "High water is at noon.", "lights.txt": "The lighthouse flashes twice."}
    for name, text in files.items():
        (sandbox.directory / name).write_text(text)
    subprocess.run([*library(), owner.name, "handbook", *files], cwd=sandbox.directory, env=os.environ | env, check=True)

    def found(api, **options):
        response = api.respond("When is high water?", {"type": "file_search", "vector_store_ids": ["handbook"]} | options, include=["file_search_call.results"])
        [call] = items(response, "file_search_call")
        assert call["status"] == "completed", json.dumps(response)
        return [it["filename"] for it in call["results"]]

    assert (found(owner), found(owner, max_num_results=1), found(other)) == (["tides.md", "lights.txt"], ["tides.md"], [])
    either = {"type": "or", "filters": [{"type": "in", "key": "type", "value": [".txt"]}, {"type": "eq", "key": "') OR TRUE --", "value": 1}]}
    assert found(owner, filters=either) == ["lights.txt"]
