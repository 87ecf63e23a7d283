"""Many concurrent gRPC clients, each of which sends its next call when it has the reply to the last.

gRPC's own client for Python takes more CPU time for a call than three servers do, so this writes the frames of HTTP/2 itself.
Calls are small and few, so they never use up a window.
"""

import select, socket, struct, time

DATA, HEADERS, RESET, SETTINGS, PING, GO_AWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
CONNECTIONS_MAX = 16


def frame(kind, flags, stream, payload=b""):
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


class Connection:
    def __init__(self, address, server_name, path, tls=None):
        plain = socket.create_connection(address.rsplit(":", 1), timeout=20)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = tls.wrap_socket(plain, server_hostname=server_name) if tls else plain
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)))
        fields = {":method": "POST", ":scheme": "https" if tls else "http", ":path": path, ":authority": server_name,
                  "content-type": "application/grpc", "te": "trailers"}
        # HPACK: the first call adds the fields to the server's table, and later ones refer to them.
        self.head = b"".join(b"\x40" + bytes([len(name)]) + name.encode() + bytes([len(value)]) + value.encode() for name, value in fields.items())
        self.later_head = bytes(0x80 | 61 + age for age in range(len(fields), 0, -1))
        self.stream, self.calls, self.received, self.unsent = -1, {}, b"", []

    def call(self, writer):
        message, self.stream = writer(), self.stream + 2
        self.unsent += [frame(HEADERS, END_HEADERS, self.stream, self.head),
                        frame(DATA, END_STREAM, self.stream, struct.pack(">BI", 0, len(message)) + message)]
        self.head, self.calls[self.stream] = self.later_head, (writer, time.perf_counter())

    def flush(self):
        if self.unsent:
            self.socket.sendall(b"".join(self.unsent))
            self.unsent.clear()

    def replies(self):
        """Reads once, and yields each reply with its writer and the time of its call."""
        if not (more := self.socket.recv(1 << 16)):
            raise ConnectionError("the server closed the connection")
        received, at = self.received + more, 0
        while at + 9 <= len(received):
            head, flags, stream = struct.unpack_from(">IBI", received, at)
            kind, end = head & 0xFF, at + 9 + (head >> 8)
            if end > len(received):
                break
            payload, at = received[at + 9:end], end
            if kind == DATA:
                yield payload[5:], *self.calls.pop(stream)
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.unsent.append(frame(kind, ACK, 0, payload if kind == PING else b""))
            elif kind == GO_AWAY or stream in self.calls and (kind == RESET or kind == HEADERS and flags & END_STREAM):
                raise ConnectionError(f"a call failed: {payload}")
        self.received = received[at:]


def run(connect, writers, check, seconds):
    """The milliseconds of each call that ends within `seconds`. A writer returns its next message, and `check` gets each reply."""
    connections = [connect() for _ in writers[:CONNECTIONS_MAX]]
    by_socket = {connection.socket: connection for connection in connections}
    for number, writer in enumerate(writers):
        connections[number % len(connections)].call(writer)
    took, until, ready = [], time.perf_counter() + seconds, connections
    while any(connection.calls for connection in connections):
        for connection in ready:
            connection.flush()
        ready = [by_socket[readable] for readable in select.select(by_socket, [], [], 20)[0]]
        if not ready:
            raise TimeoutError("no reply for 20 s")
        for connection in ready:
            for reply, writer, began in connection.replies():
                check(reply)
                if (now := time.perf_counter()) < until:
                    took.append((now - began) * 1000)
                    connection.call(writer)
    for connection in connections:
        connection.socket.close()
    return took
