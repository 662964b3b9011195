# Runs everything that has to pass before a change lands.

name: Each change

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A new commit ends the run of its pull request. Each commit on main keeps its own run.
concurrency:
  group: change-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  ci:
    uses: ./.github/workflows/make.yml
    with:
      arguments: ci
      minutes: 90
