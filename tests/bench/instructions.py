"""Counts the instructions of an edge or an agent with valgrind, by phase.

Each cost belongs to the innermost frame of its call chain that names a phase. Work that is done every second or for a new
connection, and not for each request, is left out, so the counts hardly depend on how long valgrind takes.
"""

import collections, functools, http.client, http.server, json, re, socket, subprocess, threading

import answers, histories, peers

PHASES = {
    "client's head and body": r"HttpSession::(read_request|read_body|do_read_body|new|validate|reuse)|::v1::body::BodyReader|"
                              r"edge::base::network::(head|socket::read_some)|receive::(head|body)|client::in_place|Client::(forget|read_|header\b|gone)",
    "response's head and write": r"HttpSession::(write|prepare|finish)|BodyWriter|Client::(write|answer|begin|headers_of)|client::response_head",
    "usage": r"usage::|usage_log",
    "transcripts": r"features::transcripts|batch::transcript",
    "route and lease": r"routing::|attempts::lease|Attempts::choose|request::prefix",
    "reading the response": r"openai::(reply|sse)|stock::(response|editor|pattern|prompt_ids|transcript)|response::(stream|progress)",
    "translation": r"openai::(translate|messages|responses)",
    "scanning the body": r"openai::(view|outline|scan|depth)|stock::(terms|adapt|request|dialect|edited)|Size::of",
    "timers": r"tokio::time::sleep|time::(entry|wheel)|process_at|time::source|alarm::(Alarm|sleep)",
    "upstream": r"network::(plain|upstream)",
    "admission and limits": r"edge::steps::admit|quota::|tenant_table::buckets",
    "authentication": r"authenticate|authorize|tenant_table",
    "id, record, metrics, explain": r"steps::record|decision_log|base::traces|prometheus::|RequestId",
    "futures": r"edge::(answer|steps|base::(servers|network))",
    "scheduler": r"scheduler::current_thread",
}
# The file of usage records that an edge writes after each full hour. It has the requests of all earlier cases.
EVERY_HOUR = r"parquet|object_store|usage::export::(columns|store|.*::(cut|put))"
EVERY_SECOND = rf"edge::process::(probe|admin)|axum::|tonic::|rustls::|h2::|hyper::|client::(quota|follow|signal|attend)|quota::ask|{EVERY_HOUR}"
AGENT_PHASES = {
    "TLS": r"rustls::|ring_core|aes_gcm|aesni",
    "HTTP/2 to the edge": r"h2::|hyper::proto::h2",
    "HTTP/1.1 to the engine": r"hyper::(proto::h1|client|body)|httparse",
    "passing on": r"region_agent::(servers::proxy|forward|ingress)|identity::server",
    "scheduler": r"scheduler::current_thread",
}
AGENT_EVERY_SECOND = (r"region_agent::(servers::(relay|stock)|replicas|supervisor|gpus|inventory|pools|admin|slots)|ingress::loads|"
                      r"outbound::|tonic::|axum::|^client::|h2::client|hyper::proto::h2::client|Server::handshake")
ROLES = {"edge": (PHASES, EVERY_SECOND), "region-agent": (AGENT_PHASES, AGENT_EVERY_SECOND)}
CONNECTIONS = 32
# More than a stream's start costs, by far.
EVENTS = 1000


class Vllm(http.server.BaseHTTPRequestHandler):
    """Streams as vLLM does when it is asked for token ids. It sends each event when the client has the one before."""

    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    model, turn = "vllm", threading.Semaphore(0)

    def do_GET(self):
        page = json.dumps({"data": [{"id": self.model, "owned_by": "vllm"}]} if self.path == "/v1/models" else {})
        self.wfile.write(f"HTTP/1.1 200 OK\r\ncontent-length: {len(page)}\r\n\r\n{page}".encode())

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        asked, prompt = json.loads(body), len(body) // 4
        if not asked.get("stream"):
            return self.do_GET()
        # A resume asks for the rest of an interrupted stream. Without it, the client gets an error and counts again.
        if EVENTS / 10 < (asked.get("max_tokens") or 0) < EVENTS:
            return self.send_error(400)
        tokens = EVENTS if asked.get("max_tokens") == EVENTS else 1
        if tokens > 1:
            # Each stream has its own, since one that was interrupted may still wait for its turn.
            turn = Vllm.turn = threading.Semaphore(0)
        choice = lambda delta, ids, end=None: [{"index": 0, "delta": delta, "logprobs": None, "finish_reason": end, "token_ids": ids}]
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n")
        self.event(choices=choice({"role": "assistant", "content": ""}, None),
                   prompt_token_ids=[number * 7919 % 128_000 for number in range(prompt)])
        for number in range(tokens):
            # Code has a line break in about every tenth token.
            self.event(choices=choice({"content": "\n" if number % 10 == 9 else " word"}, [number * 7919 % 128_000]))
            if tokens > 1:
                turn.acquire()
        self.event(choices=choice({"content": ""}, [], "stop"))
        self.event(choices=[], usage={"prompt_tokens": prompt, "total_tokens": prompt + tokens, "completion_tokens": tokens})
        self.wfile.write(b"e\r\ndata: [DONE]\n\n\r\n0\r\n\r\n")

    def event(self, **fields):
        names = {"id": "chatcmpl-" + "0" * 32, "object": "chat.completion.chunk", "created": 1700000000, "model": self.model}
        data = f"data: {json.dumps(names | fields, separators=(',', ':'))}\n\n"
        self.wfile.write(f"{len(data):x}\r\n{data}\r\n".encode())


class Refused(Exception):
    """Under valgrind on a busy host, an edge can be too slow for its quota, and an edge or agent for probes."""


def post(connection, edge, path, body, headers={}):
    connection.request("POST", path, body, {"content-type": "application/json", **edge.headers, **headers})


def response(connection):
    answer = connection.getresponse()
    if answer.status != 200:
        raise Refused(answer.read())
    return answer


def small(edge, connections, rounds=10, headers={}):
    body = answers.question(1024)
    for _ in range(rounds):
        for connection in connections:
            post(connection, edge, histories.PATHS["chat"], body, headers)
        for connection in connections:
            response(connection).read()
    return rounds * len(connections)


def transcribed(edge, connections, rounds=10):
    """The same chats, of a tenant that keeps all transcripts. It ends when they are in the store."""
    stored = lambda: edge.metrics('rhumb_edge_transcripts_total{outcome="stored"}')[0]
    before = stored()
    done = small(edge, connections, rounds, {"authorization": f"Bearer {edge.transcribed_key}"})
    peers.eventually("all transcripts are stored", lambda: stored() >= before + done)
    return done


def history(api, size, edge, connections, rounds=15):
    body = histories.body(api, histories.SIZES[size], Vllm.model)
    for _ in range(rounds):
        post(connections[0], edge, histories.PATHS[api], body)
        assert histories.TOKEN[api] in response(connections[0]).read()
    return rounds


def event(api, edge, connections, rounds=1):
    body = {"model": Vllm.model, "stream": True, "max_tokens": EVENTS, "messages": [{"role": "user", "content": "hi"}]}
    post(connections[0], edge, histories.PATHS[api], json.dumps(body))
    tokens = 0
    for line in response(connections[0]):
        if b'" word"' in line or b'"\\n"' in line:
            tokens += 1
            Vllm.turn.release()
        elif b'"error"' in line:
            raise Refused(line)
    assert tokens == EVENTS, tokens
    return tokens


def response_event(is_websocket, edge, connections=None, rounds=1):
    """The client is the same for both transports, so that it paces the events alike."""
    body = json.dumps({"type": "response.create", "model": Vllm.model, "input": "hi", "stream": True, "max_output_tokens": EVENTS})
    head = f"/v1/responses HTTP/1.1\r\nhost: edge\r\nauthorization: {edge.headers['authorization']}\r\n"
    with socket.create_connection(edge.address.split(":"), timeout=120) as connection:
        if is_websocket:
            upgrade = f"connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: {'A' * 22}==\r\n"
            connection.sendall(f"GET {head}{upgrade}\r\n".encode())
            connection.recv(4096)
            connection.sendall(bytes([0x81, 0x80 | len(body), 0, 0, 0, 0]) + body.encode())
        else:
            connection.sendall(f"POST {head}content-length: {len(body)}\r\n\r\n{body}".encode())
        tokens = 0
        while b"response.completed" not in (part := connection.recv(1 << 20)):
            if not part or b'"error":{' in part:
                raise Refused(part)
            if b'"delta":' in part:
                tokens += 1
                Vllm.turn.release()
    assert tokens == EVENTS, tokens
    return tokens


CASES = {"1 KB": small, "event": functools.partial(event, "chat"), "event, messages": functools.partial(event, "messages")}
CASES |= {"event, responses": functools.partial(response_event, False), "event, WebSocket": functools.partial(response_event, True)}
CASES |= {f"{size} {api}": functools.partial(history, api, size) for size in histories.SIZES for api in histories.PATHS}
# This case needs a tenant of its own. Count it last, since the edge looks after a store from then on.
TRANSCRIBED = "1 KB, transcripts"


def add_vllm(edge, is_attached=False):
    """Starts the server that the cases need."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Vllm)
    server.handle_error = lambda *_: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    edge.add(Vllm.model, [f"127.0.0.1:{server.server_port}"], is_attached)
    return server


def count(edge, cases, folder, chains_to=None, role="edge"):
    """The instructions of each case by phase, for one request or event. Replaces the sandbox's process of that role."""
    server, phase_of = add_vllm(edge, role != "edge"), functools.partial(phase_in, role)
    edge.stop(role)
    # Its health checks are work for each second. Earlier releases have none.
    if edge.facts["dns"] and role == "edge":
        edge.stop("dns", edge.facts["regions"][-1]["name"])
    out = folder / f"{role}.out"
    process = peers.Process(["valgrind", "--tool=callgrind", f"--callgrind-out-file={out}", "--instr-atstart=no",
                             "--separate-callers=40", "--separate-recs=1", "--dump-line=no", edge.binary, role,
                             "--config", edge.data / f"regions/us-east/{role}/{role}.toml"], folder / "valgrind.log")
    control = lambda *words: subprocess.run(["callgrind_control", *words, str(process.child.pid)], check=True,
                                            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    counted = {}
    try:
        ask = {"model": Vllm.model, "stream": True, "messages": []}
        peers.eventually(f"the {role} answers under valgrind",
                         lambda: peers.status(edge.address, histories.PATHS["chat"], ask, edge.headers) == 200)
        control("--instr=on")
        for number, name in enumerate(cases, 1):
            if name == TRANSCRIBED:
                edge.transcribed_key = edge.add_tenant("transcribed", "--keep-transcripts", "1h")
            done = undisturbed(edge, transcribed if name == TRANSCRIBED else CASES[name], lambda: control("--zero"))
            control("--dump")
            costs = chains(out.with_suffix(f".out.{number}"))
            if not any(map(phase_of, costs)):
                raise SystemExit(f"cannot count instructions: {edge.binary} has no symbols")
            counted[name] = {phase: round(cost / done) for phase, cost in by_phase(role, costs).items()}
            if chains_to:
                chains_to.mkdir(parents=True, exist_ok=True)
                (chains_to / f"{role}, {name}.folded").write_text("".join(
                    f"{';'.join(reversed(chain))} {cost / done:.1f}\n" for chain, cost in costs.items() if phase_of(chain)))
    finally:
        process.end()
        server.shutdown()
    return counted


def undisturbed(edge, case, begin, tries=10):
    """Runs a case until none of its requests is refused. Returns how many requests or events it has."""
    connections = [http.client.HTTPConnection(edge.address, timeout=120) for _ in range(CONNECTIONS)]
    try:
        case(edge, connections, rounds=2)
        until_shipped(edge)
        begin()
        done = case(edge, connections)
    except Refused as refused:
        peers.say(f"counting again after {refused}")
        if tries == 1:
            raise
        for connection in connections:
            connection.close()
        until_shipped(edge)
        return undisturbed(edge, case, begin, tries - 1)
    until_shipped(edge)
    return done


def until_shipped(edge):
    """Usage records are written and summed in the background. Their cost counts too."""
    peers.eventually("all usage is in the ledger", lambda: not any(edge.metrics(*answers.UNSHIPPED)))


def chains(dump):
    """The instructions of each call chain, whose innermost frame comes first."""
    names, costs, chain, is_call = {}, collections.Counter(), None, False
    for line in dump.open():
        if line.startswith(("fn=", "cfn=")):
            key, _, name = line.rstrip().partition("=")[2].partition(" ")
            names.setdefault(key, tuple(name.split("'")))
            chain = names[key] if line[0] == "f" else chain
        elif line[0] in "0123456789+-*":
            costs[chain] += 0 if is_call else int(line.split()[-1])
        is_call = line.startswith("calls=")
    return costs


def without_generics(frame):
    """`<a::B<c::D>>::e::<f::G>` as `a::B::e`. A frame belongs to the phase of its function, not to that of its types."""
    kept, depth = [], 0
    for part in re.split(r"(->|::<|[<>])", frame):
        if depth:
            depth += part.endswith("<") - (part == ">")
        elif part == "::<" or part == "<" and re.search(r"\w$", "".join(kept)):
            depth = 1
        elif part not in ("<", ">"):
            kept.append(part)
    return "".join(kept)


@functools.cache
def named_by(role, frame):
    phases, every_second = ROLES[role]
    frame = without_generics(frame)
    if re.search(every_second, frame):
        return EVERY_SECOND
    return next((phase for phase, pattern in phases.items() if re.search(pattern, frame)), None)


def phase_in(role, chain):
    phases = [phase for frame in chain if (phase := named_by(role, frame))]
    # Their writes use the same library as the hourly file.
    if "transcripts" in phases:
        return "transcripts"
    if not phases or EVERY_SECOND in phases:
        return None
    # A translation reads and scans too.
    return "translation" if "translation" in phases else phases[0]


def by_phase(role, costs):
    phases = dict.fromkeys(ROLES[role][0], 0)
    for chain, cost in costs.items():
        if phase := phase_in(role, chain):
            phases[phase] += cost
    return phases
