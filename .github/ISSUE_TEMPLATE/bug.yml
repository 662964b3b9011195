name: Bug
description: Quipu does something wrong, or something other than its book says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >-
        Do not report a vulnerability here, because everybody can read issues. Use **Report a vulnerability** on the tab
        **Security**, as SECURITY.md describes.
        If records are lost or damaged, keep a copy of each node's data directory before you repair anything.

  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the exact text of each error.
    validations:
      required: true

  - type: textarea
    id: steps
    attributes:
      label: How can we repeat it?
      description: >-
        List the commands, or what happened before. `quipu up --data-dir /tmp/quipu` starts a cluster to try them on.
        For a failure in the simulator, the seed and the commit are enough.

  - type: textarea
    id: version
    attributes:
      label: Version
      description: Paste the output of `quipu --version`. If your program embeds Quipu, name the version of the crate.
      render: text
    validations:
      required: true

  - type: textarea
    id: bundle
    attributes:
      label: The doctor's bundle
      description: >-
        If a cluster is involved, run `quipu doctor --bundle FILE`, and attach that file. It has no secrets and no records.
        It does have names and addresses, so read it first.

  - type: textarea
    id: surroundings
    attributes:
      label: Surroundings
      description: Name the operating system, how Quipu was installed, and the client library with its version.
