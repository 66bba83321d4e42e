"""Version 1 of the gateway. `router/sdks generate` writes `gateway_pb2`."""
