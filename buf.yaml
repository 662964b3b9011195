# The changes to the .proto files that `scripts/check-protos` refuses after a release.

version: v2
modules:
  # Users generate code from the public API. So its names and files have to stay, as well as its bytes.
  - path: sdk/protocol/proto
    breaking:
      use: [FILE]

  # Only Quipu reads stored messages and those between nodes. So names may change.
  - path: storage/formats/proto
    breaking:
      use:
        - WIRE
        # The name of a call is on the wire too.
        - PACKAGE_SERVICE_NO_DELETE
        - RPC_NO_DELETE
        # A node refuses data that it would encode to fewer bytes, since it takes the rest for the field of a later release.
        - FIELD_NO_DELETE
        - FIELD_SAME_CARDINALITY
        - FIELD_SAME_TYPE
        - ENUM_VALUE_NO_DELETE
