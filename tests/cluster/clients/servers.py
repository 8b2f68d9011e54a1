"""Servers on loopback that stand in for a node, or for the network before one."""

import selectors
import socket
import ssl
import struct
import threading
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import SimpleQueue
from socketserver import BaseRequestHandler, ThreadingTCPServer


@contextmanager
def running(server):
    server.daemon_threads = True
    server.name = f"localhost:{server.server_address[1]}"
    threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
    with server:
        yield server
        server.shutdown()


class StubHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def finish(self):
        self.server.ended.put(self.client_address)
        super().finish()

    def do_GET(self):
        self.do_POST()

    def do_POST(self):
        server = self.server
        path = self.path.partition("?")[0]
        server.requests.append(path)
        server.last_target = self.path
        server.heads.append(self.headers)
        if path != "/ready":
            server.keys.append((self.headers["Idempotency-Key"], self.headers["X-KV-Until"]))
        server.clients.append(self.client_address)
        text = self.path.encode() + self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if server.freezes_at(text):
            server.is_frozen = True
        if server.is_frozen or b"held" in text:
            server.held.put(self.path)
            server.release.wait()
        answer = server.answers.pop(0) if server.answers and path != "/ready" else server.usual_answer
        server.was_asked.set()
        if answer is None:
            self.close_connection = True
            return
        status, body, *headers = answer(self.path) if callable(answer) else answer
        # The client may have reset the connection while the request was held.
        with suppress(ConnectionError):
            server.before_answer(self.wfile)
            self.send_response_only(status)
            self.send_header("Content-Length", len(body))
            for name, value in headers:
                self.send_header(name, value)
            self.end_headers()
            server.before_body(server)
            self.wfile.write(body.encode())

    def handle(self):
        with suppress(ConnectionError):
            super().handle()


class Stub(ThreadingHTTPServer):
    request_queue_size = 512

    @property
    def calls(self):
        """The paths of the requests, without the probes."""
        return [path for path in self.requests if path != "/ready"]


def stub(*answers, tls=None):
    """Runs a server that gives these answers, each a status, a body and any headers, and then its `usual_answer`.

    An answer may be a function of the request's target. For None, it closes the connection. A probe always gets the
    usual answer. The client of each connection that has ended is added to `ended`. `keys` has the Idempotency-Key and
    the X-KV-Until of each request but the probes, and `heads` the headers of all.

    A request with the word "held" is added to `held`, and waits for the event `release`. So do all requests while the
    server `is_frozen`, which it becomes at the first for whose target and body `freezes_at` is true.
    """
    server = Stub(("127.0.0.1", 0), StubHandler)
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    server.answers = list(answers)
    server.usual_answer = (200, "")
    server.is_frozen = False
    server.freezes_at = lambda _text: False
    server.before_answer = lambda _output: None
    server.before_body = lambda _server: None
    server.requests = []
    server.clients = []
    server.keys = []
    server.heads = []
    server.held = SimpleQueue()
    server.ended = SimpleQueue()
    server.release = threading.Event()
    server.was_asked = threading.Event()
    return running(server)


@contextmanager
def stubs(count, usual_answer):
    """Runs servers that share `held` and `release`. The first that gets a request with the word "freeze" freezes."""
    first_to_freeze = threading.Lock()
    with ExitStack() as stack:
        servers = [stack.enter_context(stub()) for _ in range(count)]
        for server in servers:
            server.usual_answer = usual_answer
            server.held, server.release = servers[0].held, servers[0].release
            server.freezes_at = lambda text: b"freeze" in text and first_to_freeze.acquire(blocking=False)
        stack.callback(servers[0].release.set)
        yield servers


@contextmanager
def down():
    """Yields an address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@contextmanager
def unreachable():
    """Yields an address that drops the packets of new connections, because its queue is full."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        yield f"127.0.0.1:{full.getsockname()[1]}"


class SilentHandler(BaseRequestHandler):
    def handle(self):
        with self.request.dup() as tcp, suppress(OSError):
            tls = self.server.tls
            with tls.wrap_socket(self.request, server_side=True) if tls else self.request as connection:
                if connection.recv(1):
                    self.server.endings.put(ending_of(tcp))


def ending_of(tcp):
    try:
        tcp.makefile("rb").read()
    except ConnectionResetError:
        return "reset"
    return "closed"


def silent(certificates=None):
    """Runs a server that never answers, and adds to `endings` how the connection of each request has ended."""
    server = ThreadingTCPServer(("127.0.0.1", 0), SilentHandler)
    server.endings = SimpleQueue()
    server.tls = None
    if certificates:
        server.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.tls.load_cert_chain(f"{certificates}/node.pem", f"{certificates}/node.key")
        # A server that is late to send its tickets would receive the reset in that write, which OpenSSL ignores.
        server.tls.num_tickets = 0
    return running(server)


class RelayHandler(BaseRequestHandler):
    def handle(self):
        relay = self.server
        boot = relay.boots
        relay.connections.append(self.client_address)
        if relay.barrier:
            relay.barrier.wait()
        with socket.create_connection(relay.node) as node, selectors.PollSelector() as selector, suppress(OSError):
            for end in [self.request, node]:
                selector.register(end, selectors.EVENT_READ)
            while True:
                source = selector.select()[0][0].fileobj
                data = source.recv(65536)
                if not data or boot != relay.boots:
                    break
                if source is self.request:
                    is_probe = data.startswith(b"GET /ready")
                    relay.sent.append(data)
                elif not is_probe and relay.answers_to_withhold > 0:
                    relay.answers_to_withhold -= 1
                    selector.unregister(node)
                    continue
                elif not is_probe and relay.answers_to_lose > 0:
                    relay.answers_to_lose -= 1
                    break
                (node if source is self.request else self.request).sendall(data)
        self.request.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.request.close()


class Relay(ThreadingTCPServer):
    """Forwards to a node. Once `boots` has risen, an older connection is reset when it is used, as by a reboot.

    The next `answers_to_lose` answers, except those to probes, are replaced by a reset, and the next
    `answers_to_withhold` by silence. `sent` has the bytes that the clients have sent.
    """

    request_queue_size = 64

    def __init__(self, node):
        super().__init__(("127.0.0.1", 0), RelayHandler)
        self.node = node.split(":")
        self.boots = 0
        self.answers_to_lose = 0
        self.answers_to_withhold = 0
        self.sent = []
        self.connections = []
        self.barrier = None
