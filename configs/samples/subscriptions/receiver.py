"""Prints a URL on loopback, and waits in the background for one notification at it.

Usage: python3 receiver.py FILE. The notification's Medlock-Since header is written to FILE.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        Path(sys.argv[1]).write_text(self.headers["Medlock-Since"] + "\n")
        self.send_response(204)
        self.end_headers()


server = HTTPServer(("127.0.0.1", 0), Receiver)
server.timeout = 600
sys.stdout.write(f"http://127.0.0.1:{server.server_port}/\n")
sys.stdout.flush()
if os.fork() == 0:
    # The shell waits for as long as its output is open.
    for stream in (sys.stdout, sys.stderr):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
    server.handle_request()
