"""Runs in the namespaces that stand in for guests of encryption.py.

    stream.py serve                 echoes TCP and UDP
    stream.py call ADDRESS FILE     sends full-size packets with a marker, and adds a line to FILE each second:
                                    round trips, lost datagrams, and the longest round trip of the one TCP connection
"""

import socket
import sys
import threading
import time
from contextlib import suppress

PORT, IP_MTU, IP_MTU_DISCOVER, NEVER_FRAGMENT = 81, 14, 10, 2
TEXT = b"TREFOIL-MARKER" * 300


def repeat(work):
    def loop():
        while True:
            work()

    threading.Thread(target=loop).start()


def serve():
    datagrams, server = socket.socket(type=socket.SOCK_DGRAM), socket.create_server(("", PORT))
    datagrams.bind(("", PORT))
    repeat(lambda: datagrams.sendto(*datagrams.recvfrom(2000)))
    stream = server.accept()[0]
    while data := stream.recv(len(TEXT), socket.MSG_WAITALL):
        stream.sendall(data)


def call(address, path):
    stream, datagrams = socket.create_connection((address, PORT)), socket.socket(type=socket.SOCK_DGRAM)
    datagrams.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, NEVER_FRAGMENT)
    datagrams.connect((address, PORT))
    datagrams.settimeout(1)
    while True:
        began, trips, lost, longest = time.monotonic(), 0, 0, 0
        while (sent := time.monotonic()) < began + 1:
            stream.sendall(TEXT)
            assert stream.recv(len(TEXT), socket.MSG_WAITALL) == TEXT
            trips, lost, longest = trips + 1, lost + 1, max(longest, time.monotonic() - sent)
            datagrams.send(TEXT[: datagrams.getsockopt(socket.IPPROTO_IP, IP_MTU) - 28])
            with suppress(TimeoutError):
                lost -= bool(datagrams.recv(2000))
            time.sleep(0.1)
        with open(path, "a") as file:
            print(trips, lost, longest, file=file)


{"serve": serve, "call": call}[sys.argv[1]](*sys.argv[2:])
