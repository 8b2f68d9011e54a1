"""Controls the functions that a client calls for each attempt. They may run in a driver, so they work on files."""

import json
import tempfile
from pathlib import Path


class Hooks:
    """A folder with the files "token" and "traceparent", whose texts the functions return.

    If a function finds the file "token.fails" or "traceparent.fails", it deletes that, and fails in the way of its
    language. The callback appends a line of JSON to "attempts": the node, the path, the seconds, and the error or null.
    """

    def __init__(self, parent, token):
        self.folder = Path(tempfile.mkdtemp(dir=parent))
        for name, text in [("token", token), ("traceparent", "none"), ("attempts", "")]:
            self.set(name, text)

    def set(self, name, text):
        (self.folder / "new").write_text(text)
        (self.folder / "new").replace(self.folder / name)

    def fail_once(self, name):
        self.set(f"{name}.fails", "")

    def has_failed(self, name):
        return not (self.folder / f"{name}.fails").exists()

    def attempts(self):
        return [json.loads(line) for line in (self.folder / "attempts").read_text().splitlines()]

    def read(self, name):
        try:
            (self.folder / f"{name}.fails").unlink()
        except FileNotFoundError:
            return (self.folder / name).read_text()
        raise OSError(f"no {name}")

    def note(self, attempt):
        error = attempt.error and type(attempt.error).__name__
        with (self.folder / "attempts").open("a") as attempts:
            print(json.dumps([attempt.node, attempt.path, attempt.seconds, error]), file=attempts)
