# Each job only calls a make target, which installs what it needs. CONTRIBUTING.md describes the targets.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    name: make ${{ matrix.target }} PG=${{ matrix.pg }}
    runs-on: ubuntu-latest
    # Warnings are errors, and each version of Rust brings new ones. The scripts install Debian's packages.
    container:
      image: rust:1.95.0-bookworm
      options: --init --shm-size=1g
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: check, pg: 15 }
          - { target: check, pg: 16 }
          - { target: check, pg: 17 }
          - { target: check, pg: 18 }
          - { target: test-python, pg: 15 }
          - { target: test-node, pg: 15 }
          - { target: test-spring, pg: 15 }
          - { target: test-console, pg: 15 }
          - { target: test-services, pg: 15 }
          - { target: test-tools, pg: 15 }
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v4
      # The checkout belongs to another user than the container's root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      # Debian 12 has only PostgreSQL 15, so make gets the others from conda-forge.
      - if: matrix.pg != 15
        uses: mamba-org/setup-micromamba@v2
      - if: matrix.target != 'check'
        uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: make ${{ matrix.target }} PG=${{ matrix.pg }}
