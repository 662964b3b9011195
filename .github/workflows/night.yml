# Runs the searches and the tests that are too long for each change, and those that can fail without any change.

name: Each night

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: night

jobs:
  night:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: seeds, arguments: test-long PARTS=sweep, minutes: 180 }
          - { name: fuzzing, arguments: fuzz MINUTES=60, minutes: 180 }
          - { name: seeded bugs, arguments: test-long PARTS=bugs, minutes: 240 }
          - { name: Kafka's clients, arguments: test-kafka, minutes: 180 }
          - { name: advisories, arguments: check-advisories, minutes: 20 }
          - { name: upgrade, arguments: test-upgrade, minutes: 180 }
          - { name: compatibility, arguments: check-compatibility, minutes: 90 }
    uses: ./.github/workflows/make.yml
    with:
      arguments: ${{ matrix.arguments }}
      minutes: ${{ matrix.minutes }}
