# Where RaftMQ deliberately answers otherwise than RocketMQ's proxy does in answers.yaml. null: the field is absent.

- reason: The proxy reports a client's mistake as an internal error, and clients repeat such calls in vain.
  transactions:
    unknown id: INVALID_TRANSACTION_ID
  timers:
    recall at another topic: BAD_REQUEST
    malformed handle: BAD_REQUEST
  receives:
    illegal SQL: ILLEGAL_FILTER_EXPRESSION
    disabled group: FORBIDDEN
  sends:
    due at no valid time: ILLEGAL_DELIVERY_TIME
  sessions:
    settings of PULL_CONSUMER: gRPC INVALID_ARGUMENT
  receipts:
    ack of nothing: BAD_REQUEST
    empty, ack: INVALID_RECEIPT_HANDLE INVALID_RECEIPT_HANDLE
    empty, ack beside a good one: MULTIPLE_RESULTS OK INVALID_RECEIPT_HANDLE
    empty, change: INVALID_RECEIPT_HANDLE
    empty, dead letter: INVALID_RECEIPT_HANDLE
    malformed, ack: INVALID_RECEIPT_HANDLE INVALID_RECEIPT_HANDLE
    malformed, ack beside a good one: MULTIPLE_RESULTS OK INVALID_RECEIPT_HANDLE
    malformed, change: INVALID_RECEIPT_HANDLE
    malformed, dead letter: INVALID_RECEIPT_HANDLE
    unknown queue, ack: INVALID_RECEIPT_HANDLE INVALID_RECEIPT_HANDLE
    unknown queue, ack beside a good one: MULTIPLE_RESULTS OK INVALID_RECEIPT_HANDLE
    unknown queue, change: INVALID_RECEIPT_HANDLE
    beyond, ack: INVALID_RECEIPT_HANDLE INVALID_RECEIPT_HANDLE
    beyond, ack beside a good one: MULTIPLE_RESULTS OK INVALID_RECEIPT_HANDLE
    beyond, change: INVALID_RECEIPT_HANDLE

- reason: The proxy's code names the wrong cause. Here the topic is missing, or the group is not bound to it.
  names:
    SendMessage, topic missing: TOPIC_NOT_FOUND
  lite_topics:
    ordinary group: BAD_REQUEST
    other topic: BAD_REQUEST

- reason: The proxy fails with an exception on requests that have a clear meaning.
  receives:
    no deadline: OK
  sends:
    negative priority: OK OK
  sessions:
    unknown language: OK

- reason: A request that cannot be met as it stands is refused. No SDK sends these.
  receives:
    unknown broker: BAD_REQUEST
    batch of 0: BAD_REQUEST
  routes:
    no endpoints: ILLEGAL_ACCESS_POINT
  receipts:
    unknown queue, dead letter: INVALID_RECEIPT_HANDLE
    beyond, dead letter: INVALID_RECEIPT_HANDLE

- reason: No call needs the client's settings, which may be at another member or still on their way.
  receives:
    before settings: OK
  sessions:
    heartbeat before settings: OK
    termination before settings: OK
    heartbeat of PULL_CONSUMER: OK
    termination of PULL_CONSUMER: OK

- reason: A poll is shortened to fit its deadline. The Rust SDK leaves no time between the two.
  receives:
    deadline below 5 s: OK

- reason: A commit may be repeated, for instance when its answer was lost in a failover.
  transactions:
    commit again: OK

- reason: A load balancer may have another port than the brokers. The proxy needs useEndpointPortFromRequest for this.
  routes:
    echoes the port: true

- reason: With the separators of stored properties, a producer could set reserved ones.
  sends:
    separator in the id: ILLEGAL_MESSAGE_ID
    separator in the trace context: BAD_REQUEST
    separator in the host: BAD_REQUEST

- reason: A transaction cannot be delayed. RocketMQ refuses it too, from 5.5.1 on.
  sends:
    delayed transaction: BAD_REQUEST

- reason: A topic takes only the types that its route lists. A mixed topic has no priorities and no lite topics.
  message_types:
    PRIORITY to MIXED: MESSAGE_PROPERTY_CONFLICT_WITH_TYPE
    LITE to MIXED: MESSAGE_PROPERTY_CONFLICT_WITH_TYPE

- reason: SDKs expect one entry for each message of a request.
  batches:
    three: OK OK OK OK
    offsets: [0, 1, 2]
    has the ids: true
  access:
    no rights, AckMessage: UNAUTHORIZED UNAUTHORIZED

- reason: Not every SDK can decompress what another client has compressed.
  properties:
    gzip from gRPC: plain as IDENTITY
    zlib from remoting: plain as IDENTITY

- reason: What has a field of its own is not repeated as a property.
  fifo:
    first.user_properties.__SHARDINGKEY: null
    dead.user_properties.__SHARDINGKEY: null
  lite_topics:
    received.user_properties.INNER_MULTI_DISPATCH: null
  properties:
    from gRPC.user_properties.TRACE_CONTEXT: null
    to remoting.RECONSUME_TIME: null

- reason: A dead letter keeps its type and says where it came from, as the protocol intends.
  retries:
    dead.topic: topic
    dead.message_id: 01ABABABABABABABABABABABABABABABAB
  fifo:
    dead.system_properties.message_type: FIFO
    dead.system_properties.dead_letter_queue.topic: topic
    dead.system_properties.dead_letter_queue.message_id: b

- reason: Python's push consumer ignores an exponential policy, so it gets the same pauses as a list.
  sessions:
    exponential.exponential_backoff.initial: null
    exponential.exponential_backoff.max: null
    exponential.exponential_backoff.multiplier: null
    exponential.customized_backoff.next: [0.050s, 0.150s, 0.450s, 0.900s]

- reason: Neither serves these calls. The protocol has a status of its own to say so.
  offsets:
    PullMessage: NOT_IMPLEMENTED
    UpdateOffset: NOT_IMPLEMENTED
    GetOffset: NOT_IMPLEMENTED
    QueryOffset: NOT_IMPLEMENTED

- reason: A group that consumes dead letters has its own attempts, and clients choose the delay of a retry by this number.
  fifo:
    dead.system_properties.delivery_attempt: 1
