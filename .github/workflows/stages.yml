# The stages that take too long for the gate. `bench` is not among them, because it needs an idle machine.
name: Stages

on:
  schedule:
    - cron: "43 1 * * 3,6"
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stage:
    strategy:
      fail-fast: false
      matrix:
        stage:
          - day
          - bed
          - kube-single
          - kube-multi
          - upgrade
          - packages
          - compat-full
          - examples
          - release-java
          - release-rest
          - mutants
    uses: ./.github/workflows/run.yml
    with:
      name: ${{ matrix.stage }}
      command: tests/run ${{ matrix.stage }}
      # A runner ends a job after six hours. Each stage has a shorter limit of its own in tests/run.
      minutes: 350
