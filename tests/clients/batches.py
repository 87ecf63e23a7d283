"""Files, batches and background responses with the official Python SDKs."""

import json
import os
from pathlib import Path

import anthropic
from anthropic.types.messages import MessageBatch, MessageBatchIndividualResponse
from cases import case, equal, raises, run_cases
from openai import BadRequestError, ConflictError, NotFoundError, OpenAI, PermissionDeniedError
from openai.types import Batch, Completion, CreateEmbeddingResponse, FileObject
from openai.types.chat import ChatCompletion
from openai.types.responses import Response
from world import World, eventually

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
EMBEDDER = Path(__file__).resolve().parents[2] / "engine/model/variants/embedder"
CHAT = "/v1/chat/completions"


def customer(name: str) -> OpenAI:
    WORLD.rhumb("tenant", "create", name, "--keep-files", "30d")
    key = json.loads(WORLD.rhumb("key", "create", "--tenant", name, "--json"))["key"]
    client = OpenAI(base_url=WORLD.endpoint, api_key=key, max_retries=0)
    eventually("the key works", lambda: not isinstance(outcome(client.files.list), Exception), 10)
    return client


def outcome(call):
    try:
        return call()
    except Exception as error:
        return error


def jsonl(url: str, bodies: list[dict]) -> bytes:
    lines = ({"custom_id": f"request-{number}", "method": "POST", "url": url, "body": body} for number, body in enumerate(bodies, 1))
    return "".join(f"{json.dumps(line)}\n" for line in lines).encode()


def create(client: OpenAI, url: str, bodies: list[dict], **more) -> Batch:
    file = client.files.create(file=jsonl(url, bodies), purpose="batch")
    return client.batches.create(input_file_id=file.id, endpoint=url, completion_window="24h", **more)


def ended(client: OpenAI, batch: Batch) -> Batch:
    """The SDK checks no response against its types, so this does."""
    eventually("the batch has ended", lambda: client.batches.retrieve(batch.id).status in ("completed", "failed", "cancelled"))
    return Batch.model_validate_json(client.batches.with_raw_response.retrieve(batch.id).text)


def lines_of(client: OpenAI, file: str) -> list[dict]:
    return [json.loads(line) for line in client.files.content(file).iter_lines()]


@case
def batch_runs_as_in_the_guide_of_openai():
    client, questions = customer("guide"), ["You are a helpful assistant.", "You are an unhelpful assistant."]
    chats = [[{"role": "system", "content": system}, {"role": "user", "content": "Hello world!"}] for system in questions]
    os.chdir(WORLD.data)
    Path("batchinput.jsonl").write_bytes(jsonl(CHAT, [{"model": WORLD.model, "messages": chat, "max_tokens": 20} for chat in chats]))

    batch_input_file = client.files.create(file=open("batchinput.jsonl", "rb"), purpose="batch")
    batch = client.batches.create(
        input_file_id=batch_input_file.id,
        endpoint="/v1/chat/completions",
        completion_window="24h",
        metadata={"description": "nightly eval job"},
    )
    equal(batch.status, "validating")
    batch = ended(client, batch)
    file_response = client.files.content(batch.output_file_id)

    equal((batch.status, batch.metadata, batch.error_file_id), ("completed", {"description": "nightly eval job"}, None))
    equal(sorted(json.loads(line)["custom_id"] for line in file_response.text.splitlines()), ["request-1", "request-2"])
    equal([file.id for file in client.files.list(purpose="batch_output")], [batch.output_file_id])
    equal(raises(ConflictError, lambda: client.batches.cancel(batch.id)).code, "batch_not_cancellable")


@case
def batch_of_each_endpoint_equals_its_requests():
    client, brief = customer("endpoints"), {"model": WORLD.model, "temperature": 0}
    WORLD.rhumb("model", "add", "embedder", str(EMBEDDER))
    WORLD.rhumb("deployment", "apply", "--model", "embedder", "--regions", f"{WORLD.name}=1")
    for url, api, kind, body, content in [
        (CHAT, client.chat.completions, ChatCompletion, WORLD.chat("What is Rhumb?", max_tokens=8), lambda it: it.choices[0].message.content),
        ("/v1/completions", client.completions, Completion, brief | {"prompt": "Rhumb is", "max_tokens": 8}, lambda it: it.choices[0].text),
        ("/v1/responses", client.responses, Response, brief | {"input": "What is Rhumb?", "max_output_tokens": 16}, lambda it: it.output_text),
        ("/v1/embeddings", client.embeddings, CreateEmbeddingResponse, {"model": "embedder", "input": "Hi", "encoding_format": "float"},
         lambda it: it.data[0].embedding),
    ]:
        batch = ended(client, create(client, url, [body, {"model": body["model"]}]))
        [good], [bad] = lines_of(client, batch.output_file_id), lines_of(client, batch.error_file_id)
        response, alone = kind.model_validate(good["response"]["body"]), api.create(**body)
        equal((content(response), batch.usage.total_tokens), (content(alone), alone.usage.total_tokens))
        equal((bad["custom_id"], bad["response"]["status_code"]), ("request-2", 400))


@case
def batch_files_are_listed_in_pages_read_and_deleted():
    client, name = customer("files"), 'données "1"; 東京.jsonl'
    hour = {"anchor": "created_at", "seconds": 3600}
    files = [client.files.create(file=(name, b"\r\n" * size), purpose="batch", expires_after=hour) for size in range(5)]
    FileObject.model_validate(files[0].to_dict())
    # The SDK escapes quotes as browsers do.
    equal((files[0].filename.replace("%22", '"'), files[0].expires_at - files[0].created_at), (name, 3600))
    equal([*client.files.list(limit=2, order="asc")], files)
    equal(client.files.wait_for_processing(files[0].id), files[0])
    equal([client.files.content(file.id).read() for file in files], [b"\r\n" * size for size in range(5)])
    # Each next page begins after a file that is gone.
    equal([client.files.delete(file.id).id for file in client.files.list(limit=2)], [file.id for file in reversed(files)])
    raises(NotFoundError, lambda: client.files.content(files[0].id))
    equal(raises(BadRequestError, lambda: client.files.create(file=b"{}", purpose="fine-tune")).param, "purpose")
    raises(PermissionDeniedError, client.with_options(api_key=WORLD.key).files.list)


@case
def batch_is_cancelled_with_a_result_for_each_line():
    client, body = customer("cancel"), WORLD.chat("What is Rhumb?", max_tokens=20, ignore_eos=True)
    batches = [create(client, CHAT, [body] * 500, output_expires_after={"anchor": "created_at", "seconds": 7200}) for _ in range(3)]
    equal([one.id for one in client.batches.list(limit=1)], [one.id for one in reversed(batches)])
    client.files.delete(batches[0].input_file_id)
    equal({client.batches.cancel(one.id).status for one in batches[1:]}, {"cancelling"})
    eventually("lines have finished", lambda: client.batches.retrieve(batches[0].id).request_counts.completed, 30)
    batch = ended(client, client.batches.cancel(batches[0].id))
    done, rest = lines_of(client, batch.output_file_id), lines_of(client, batch.error_file_id)
    equal((len({one["custom_id"] for one in done + rest}), len(done), len(rest)), (500, batch.request_counts.completed, batch.request_counts.failed))
    equal({one["error"]["code"] for one in rest}, {"batch_cancelled"})
    equal(client.batches.cancel(batch.id).status, "cancelled")
    output = client.files.retrieve(batch.output_file_id)
    equal(output.expires_at - output.created_at, 7200)


@case
def batch_of_one_is_a_background_response_as_in_the_guide_of_openai():
    client, body = customer("background"), {"model": WORLD.model, "input": "What is Rhumb?", "temperature": 0, "max_output_tokens": 24}
    queued, expected = client.responses.create(**body, background=True), client.responses.create(**body).output_text
    equal(Response.model_validate(queued.to_dict()).status, "queued")
    eventually("it has ended", lambda: client.responses.retrieve(queued.id).status not in ("queued", "in_progress"), 30)
    equal(client.responses.cancel(queued.id).output_text, expected)

    with client.responses.create(**body, background=True, stream=True) as stream:
        first = [event for _, event in zip(range(7), stream)]
    rest = [*client.responses.retrieve(first[0].response.id, stream=True, starting_after=first[-1].sequence_number)]
    equal("".join(event.delta for event in first + rest if event.type == "response.output_text.delta"), expected)
    with client.responses.stream(response_id=queued.id, starting_after=4) as stream:
        equal(next(iter(stream)).sequence_number, 5)
    client.responses.delete(queued.id)
    raises(NotFoundError, lambda: client.responses.retrieve(queued.id))


@case
def message_batches_run_as_in_the_guide_of_anthropic():
    client = customer("messages")
    batches = anthropic.Anthropic(base_url=WORLD.endpoint.removesuffix("/v1"), api_key=client.api_key, max_retries=0).messages.batches
    params = {"model": WORLD.model, "max_tokens": 8, "messages": [{"role": "user", "content": "Hello, world"}]}

    def run(requests, cancel=False):
        batch = batches.create(requests=requests)
        equal((batch.processing_status, batch.request_counts.processing, batch.results_url), ("in_progress", len(requests), None))
        if cancel:
            equal(batches.cancel(batch.id).processing_status, "canceling")
        eventually("it has ended", lambda: batches.retrieve(batch.id).processing_status == "ended")
        results = {one.custom_id: MessageBatchIndividualResponse.model_validate(one.to_dict()).result for one in batches.results(batch.id)}
        return MessageBatch.model_validate_json(batches.with_raw_response.retrieve(batch.id).text()), results

    first, results = run([{"custom_id": "good", "params": params}, {"custom_id": "bad", "params": params | {"max_tokens": -1}}])
    equal((first.request_counts.succeeded, first.request_counts.errored), (1, 1))
    equal((results["good"].message.role, results["bad"].error.error.type), ("assistant", "invalid_request_error"))
    second, results = run([{"custom_id": str(number), "params": params} for number in range(2000)], cancel=True)
    equal(sum(one.type == "canceled" for one in results.values()), second.request_counts.canceled)
    equal((len(results), second.request_counts.errored, second.request_counts.canceled > 0), (2000, 0, True))

    equal([one.id for one in batches.list(limit=1)], [second.id, first.id])
    equal([one.id for one in batches.list(before_id=first.id).data], [second.id])
    equal(client.batches.list().data, [])
    for error, requests in (anthropic.BadRequestError, [params] * 2), (anthropic.NotFoundError, [params | {"model": "missing"}]):
        equal(type(outcome(lambda: batches.create(requests=[{"custom_id": "a", "params": one} for one in requests]))), error)
    for batch in first, second:
        equal(batches.delete(batch.id).type, "message_batch_deleted")
    equal((batches.list().data, client.files.list().data), ([], []))


run_cases()
