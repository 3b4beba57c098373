"""A proxy on port 3261 that makes tgt reject PERSISTENT RESERVE IN as an unknown command."""
import socket
import threading


def answers(target, initiator):
    while data := target.recv(65536):
        initiator.sendall(data)


initiator, _ = socket.create_server(("10.77.0.200", 3261)).accept()
target = socket.create_connection(("127.0.0.1", 3260))
threading.Thread(target=answers, args=(target, initiator), daemon=True).start()
requests = initiator.makefile("rb")
while header := bytearray(requests.read(48)):
    if header[0] & 0x3F == 1 and header[32] == 0x5E:
        header[32] = 0x5D
    length = int.from_bytes(header[5:8], "big")
    target.sendall(header + requests.read(length + -length % 4))
