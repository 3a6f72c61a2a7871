# The job in which the gate and every named stage run.
name: Run

on:
  workflow_call:
    inputs:
      name:
        type: string
        required: true
      command:
        type: string
        required: true
      minutes:
        type: number
        required: true

permissions:
  contents: read

jobs:
  run:
    name: ${{ inputs.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.95-bookworm
      # The tests create network and mount namespaces.
      options: --privileged --init
      volumes:
        # The Kubernetes tests mount overlays, which cannot keep their changes in the container's own overlay.
        - /tmp
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    env:
      RAFTMQ_CACHE: /var/cache/raftmq
      # Each run takes the next sample.
      RAFTMQ_MUTANTS_SAMPLE: 40
      RAFTMQ_MUTANTS_SEED: ${{ github.run_number }}
    steps:
      - name: Make room, because brokers refuse messages on a nearly full disk
        run: find /unused -mindepth 2 -delete
      # A cgroup of version 2 cannot both have processes and pass on the memory controller. Once it does pass it on, Docker
      # starts the later steps in the cgroup of the container's first process.
      - name: Empty the container's cgroup for the kubelet
        if: startsWith(inputs.name, 'kube')
        shell: bash
        run: |
          cd /sys/fs/cgroup
          [ -f cgroup.controllers ] || exit 0
          mkdir job
          mapfile -t processes <cgroup.procs
          for process in "${processes[@]}"; do echo "$process" >job/cgroup.procs; done
          echo +memory >cgroup.subtree_control
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The tests build earlier releases.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - id: cache
        uses: actions/cache/restore@v5
        with:
          path: &cached |
            ${{ env.RAFTMQ_CACHE }}
            /usr/local/cargo/registry
          key: gate-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml', 'tests/run', 'tests/install') }}
          restore-keys: gate-
      - id: tests
        run: ${{ inputs.command }}
      # A cache for each stage would push that of the gate out of the repository's quota.
      - if: inputs.name == 'gate' && steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@v5
        with:
          path: *cached
          key: ${{ steps.cache.outputs.cache-primary-key }}
      # A failed run may have built only a part. A cache cannot be replaced, so it leaves the plain key to a run that passes.
      - if: >-
          failure() && steps.tests.outcome == 'failure' && inputs.name == 'gate' &&
          !startsWith(steps.cache.outputs.cache-matched-key, steps.cache.outputs.cache-primary-key)
        uses: actions/cache/save@v5
        with:
          path: *cached
          key: ${{ steps.cache.outputs.cache-primary-key }}-failed
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: logs-${{ inputs.name }}-${{ github.run_attempt }}
          path: /tmp/raftmq-tests.*/*.log
          retention-days: 14
