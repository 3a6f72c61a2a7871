"""What `e2e/compare.py --systems` runs: RaftMQ beside an earlier build, NATS and Kafka, and its targets of speed."""
