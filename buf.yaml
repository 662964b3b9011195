# The changes to the .proto files that `scripts/check-protos` refuses after a release.

version: v2
modules:
  # Users generate code from the public API. So its names and files have to stay, as well as its bytes.
  - path: sdk/protocol/proto
    breaking:
      use: [FILE]

  # Only Quipu reads stored messages and those between nodes. Names may change, and a field may go if its number is reserved.
  - path: storage/formats/proto
    breaking:
      # The name of a call is on the wire too, and the category WIRE alone would let it go.
      use: [WIRE, PACKAGE_SERVICE_NO_DELETE, RPC_NO_DELETE]
