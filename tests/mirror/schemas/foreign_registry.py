"""A registry on loopback that answers GET as others do, in the ways in which Penstock's own does not."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote

DIALECTS = ("confluent", "karapace", "plain")
"""`plain` has neither `GET /schemas` nor `fetchMaxId`."""


class ForeignRegistry(ThreadingHTTPServer):
    def __init__(self, dialect="confluent", tls=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.socket = tls.wrap_socket(self.socket, server_side=True) if tls else self.socket
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.dialect = dialect
        self.versions, self.levels, self.max_id = [], {"": "BACKWARD"}, 0
        self.paths, self.authorizations = [], set()
        self.before = lambda _: None
        """Called with each path. What it returns is the answer instead: status, headers, body; or () for none."""
        self._thread = threading.Thread(target=self.serve_forever, args=(0.01,))

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self._thread.join()
        self.server_close()

    def handle_error(self, request, client_address):
        """Clients may hang up."""

    def add(self, subject, version, schema_id, text, **more):
        self.versions.append({"subject": subject, "version": version, "id": schema_id, "schema": text, **more})
        self.versions.sort(key=lambda one: (one["subject"], one["version"]))
        self.max_id = max(self.max_id, schema_id)

    def answer(self, parts, query):
        """None: 404."""
        visible = [one for one in self.versions if query.get("deleted") == "true" or not one.get("deleted")]
        shown = [{key: value for key, value in one.items() if key != "deleted"} for one in visible]
        match parts:
            case ["schemas"] if self.dialect == "confluent":  # as if configured with a limit of 3
                return shown[int(query["offset"]) :][:3]
            case ["schemas"] if self.dialect == "karapace":
                return shown
            case ["schemas", "ids", number]:
                highest = {"maxId": self.max_id} if query.get("fetchMaxId") and self.dialect != "plain" else {}
                return next(({"schema": v["schema"], **highest} for v in self.versions if v["id"] == int(number)), None)
            case ["schemas", "ids", number, "versions"]:
                return [
                    {"subject": v["subject"], "version": v["version"]} for v in shown if v["id"] == int(number)
                ] or None
            case ["subjects"]:
                return sorted({one["subject"] for one in shown})
            case ["subjects", subject, "versions"]:
                return [one["version"] for one in shown if one["subject"] == subject] or None
            case ["subjects", subject, "versions", number]:
                return next((one for one in shown if (one["subject"], one["version"]) == (subject, int(number))), None)
            case ["config", *subject] if "".join(subject) in self.levels:
                return {"compatibilityLevel": self.levels["".join(subject)]}
            case ["contexts"] if self.dialect == "confluent":
                return sorted({".", *(v["subject"].split(":")[1] for v in shown if v["subject"].startswith(":."))})
        return None


class _Handler(BaseHTTPRequestHandler):
    """It speaks HTTP/1.0, and so closes each connection."""

    def do_GET(self):
        registry = self.server
        registry.paths.append(self.path)
        registry.authorizations.add(self.headers["Authorization"])
        answer = registry.before(self.path)
        if answer == ():
            self.close_connection = True
            return
        if answer is None:
            path, _, query = self.path.partition("?")
            content = registry.answer([unquote(part) for part in path.split("/")[1:]], dict(parse_qsl(query)))
            answer = (404, {}, b'{"error_code":404}') if content is None else (200, {}, json.dumps(content).encode())
        status, headers, body = answer
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass
