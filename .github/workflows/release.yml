# Builds and tests what users install, for both processors. It publishes nothing: the results are artifacts of the run.

name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release:
    name: ${{ matrix.processor }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { processor: x86_64, runner: ubuntu-26.04 }
          - { processor: arm64, runner: ubuntu-26.04-arm }
    uses: ./.github/workflows/make.yml
    with:
      arguments: release test-packages
      minutes: 180
      runner: ${{ matrix.runner }}
      # A release must contain nothing that another run has left.
      cache: false
      artifact: quipu-${{ matrix.processor }}
