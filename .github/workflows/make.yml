# Runs make on a new machine. The other workflows only choose its targets, so you can repeat each job on your own machine.
#
# The tests need root, and the packages of Debian 12. So the job runs in a privileged container of that system.

name: make

on:
  workflow_call:
    inputs:
      arguments:
        description: Targets and variables for make.
        type: string
        required: true
      minutes:
        description: Time after which the job fails. GitHub allows up to 360.
        type: number
        required: true
      runner:
        type: string
        default: ubuntu-26.04
      cache:
        description: Reuse the crates, RocksDB, Kafka's programs and the fuzzers' corpus of earlier runs.
        type: boolean
        default: true
      artifact:
        description: Name under which to keep the result of `make release`, if the job passes.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  make:
    name: make ${{ inputs.arguments }}
    runs-on: ${{ inputs.runner }}
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.100-bookworm
      # Without an init process, a killed node would stay as a zombie, and the tests would wait for its end.
      options: --privileged --init
      # The book's test keeps the upper layers of overlays there, which cannot be on the container's own overlay.
      volumes: [/var/tmp]
    defaults:
      run:
        shell: bash

    steps:
      # The checks of compatibility build the commit of the last release.
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false

      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with:
          go-version: "1.27"
          cache: false

      - uses: actions/setup-java@d1374f8ac74474200d16ef8ecee22c7ae7a51880 # v6.3.0
        with:
          distribution: temurin
          java-version: "25"

      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
        with:
          init-shell: none
          generate-run-shell: false

      # The action setup-python has no builds for Debian.
      - name: Install Python
        run: |
          version=$(<.python-version)
          micromamba create --yes --quiet --prefix /usr/local/python --channel conda-forge "python=$version"
          ln -s /usr/local/python/bin/{python3,"python$version"} /usr/local/bin

      # Debian and conda-forge have only older versions.
      - name: Install Maven
        working-directory: /usr/local
        env:
          VERSION: 3.10.3
          SHA256: b1700e1b386c37af31b844749c33b478b7074646af6bd7f399eede47538176a1
        run: |
          curl --fail --silent --show-error --retry 3 --output maven.tar.gz \
            "https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$VERSION/apache-maven-$VERSION-bin.tar.gz"
          sha256sum --check <<<"$SHA256  maven.tar.gz"
          tar --extract --file maven.tar.gz
          ln -s "$PWD/apache-maven-$VERSION/bin/mvn" bin/mvn

      # The targets install all other programs themselves. The checkout belongs to the runner's user, and not to root.
      - name: Complete the container
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends fuse3 iproute2 procps zstd
          rustup component add clippy rustfmt
          git config --system --add safe.directory '*'

      # The directory `target` is not kept: cargo compiles a new checkout again, and it would exceed the size of the cache.
      - if: inputs.cache
        uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          key: ${{ inputs.runner }} ${{ inputs.arguments }} ${{ hashFiles('Cargo.lock', '.python-version', 'scripts/rocksdb', 'tests/kafka/install') }}
          path: |
            /usr/local/cargo/registry/cache
            ~/.cache/quipu/rocksdb
            ~/.cache/quipu/kafka

      # An entry of the cache never changes, so each run saves a new one, and begins with the latest.
      - if: inputs.cache && startsWith(inputs.arguments, 'fuzz')
        uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          key: corpus-${{ github.run_id }}
          restore-keys: corpus-
          path: target/fuzz/corpus

      - name: make ${{ inputs.arguments }}
        env:
          ARGUMENTS: ${{ inputs.arguments }}
        run: |
          read -ra arguments <<<"$ARGUMENTS"
          make "${arguments[@]}"

      - if: failure() && startsWith(inputs.arguments, 'fuzz')
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: failing-inputs
          path: target/fuzz/broken

      - if: inputs.artifact != ''
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: ${{ inputs.artifact }}
          path: target/artifacts
          if-no-files-found: error
