//! Keys of RocketMQ that are accepted and have no effect, each with its reason.

use super::NoEffect;

const THREADS: &str = "requests are not queued per thread pool";

const PLACE: &str = "the process has no installation folder; the file is given with -c";

pub(super) const NAMESRV_NO_EFFECT: &[NoEffect] = &[
    NoEffect { why: THREADS, names: "clientRequestThreadPoolNums clientRequestThreadPoolQueueCapacity
        defaultThreadPoolNums defaultThreadPoolQueueCapacity unRegisterBrokerQueueCapacity" },
    NoEffect { why: "the leader always registers with the lowest broker id", names: "notifyMinBrokerIdChanged" },
    NoEffect { why: PLACE, names: "rocketmqHome configStorePath" },
    NoEffect { why: "clients get no route for a topic that only another environment has; create the topic here",
        names: "productEnvName clusterTest" },
    NoEffect { why: "a name server makes no calls; tls.server.mode secures its port", names: "useTLS tls.enable
        tls.client.certPath tls.client.keyPath tls.client.keyPassword tls.client.trustCertPath tls.client.authServer
        tls.client.serverName" },
    NoEffect { why: "there is no controller", names: "controllerType controllerDLegerGroup
        controllerDLegerPeers controllerDLegerSelfId controllerStorePath mappedFileSize
        controllerThreadPoolNums controllerRequestThreadPoolQueueCapacity
        enableElectUncleanMaster electMasterMaxRetryCount notifyBrokerRoleChanged processReadEvent
        scanInactiveMasterInterval jraftConfig electionTimeoutMs snapshotIntervalSecs groupId serverId
        initConf controllerRPCAddr" },
];

/// Keys of the network layer, the same in both files.
pub(super) const NETWORK_NO_EFFECT: &[NoEffect] = &[
    NoEffect {
        why: "the runtime sizes its threads and buffers itself",
        names: "serverWorkerThreads
        serverCallbackExecutorThreads serverSelectorThreads serverOnewaySemaphoreValue
        serverAsyncSemaphoreValue serverSocketSndBufSize serverSocketRcvBufSize serverSocketBacklog
        serverPooledByteBufAllocatorEnable serverNettyWorkerGroupEnable useEpollNativeSelector
        writeBufferHighWaterMark writeBufferLowWaterMark clientWorkerThreads
        clientCallbackExecutorThreads clientOnewaySemaphoreValue clientAsyncSemaphoreValue
        clientPooledByteBufAllocatorEnable clientSocketSndBufSize clientSocketRcvBufSize
        disableCallbackExecutor disableNettyWorkerGroup",
    },
    NoEffect {
        why: "connection timeouts are fixed",
        names: "connectTimeoutMillis
        channelNotActiveInterval clientChannelMaxIdleTimeSeconds
        clientCloseSocketIfTimeout maxReconnectIntervalTimeSeconds scanAvailableNameSrv
        enableReconnectForGoAway",
    },
    NoEffect {
        why: "a connection is closed after two minutes of silence; keep the heartbeat interval of clients below that",
        names: "serverChannelMaxIdleTimeSeconds",
    },
    NoEffect {
        why: "no SOCKS proxy is used; brokers must reach name servers and each other directly",
        names: "socksProxyConfig",
    },
    NoEffect {
        why: "a stopping process hands its leadership over and closes its connections",
        names: "enableShutdownGracefully shutdownWaitTimeSeconds",
    },
];

pub(super) const BROKER_NO_EFFECT: &[NoEffect] = &[
    // Applications can notice these, so each reason says what happens and what to do.
    NoEffect { why: "name servers are not discovered, and clients find this broker only at those that it is given; \
        list each of them in namesrvAddr",
        names: "fetchNamesrvAddrByAddressServer fetchNameSrvAddrByDnsLookup" },
    NoEffect { why: "sends are accepted before that time too; to keep producers away, set brokerPermission=4",
        names: "startAcceptSendRequestTimeStamp" },
    NoEffect { why: "a send can succeed before every replica has its message; a Raft group waits for a majority, and \
        for a SYNC_MASTER you can set inSyncReplicas",
        names: "allAckInSyncStateSet" },
    NoEffect { why: "while a broker name has no leader, its delayed messages and retries wait, and do not move to \
        another broker name; use a Raft group, which elects a new leader",
        names: "enableRemoteEscape" },
    NoEffect { why: "lite topics are always on, but consumers of other light queues (LMQ) get nothing, so RocketMQ \
        MQTT does not work; move such consumers to lite topics, or keep them on RocketMQ",
        names: "enableLmq enableMultiDispatch" },
    NoEffect { why: "a topic with cleanup.policy=COMPACTION cannot be created; keep such topics on RocketMQ",
        names: "enableCompaction" },
    NoEffect { why: "no plug-in is loaded, so consumers cannot read from tiered storage; set fileReservedTime to as \
        many hours as they need to go back",
        names: "messageStorePlugIn" },
    NoEffect { why: "consumers get no messages from these folders; the whole log is in storePathCommitLog, and raftmq \
        import takes over RocketMQ's messages",
        names: "readOnlyCommitLogStorePaths" },
    NoEffect { why: "timer messages are still delivered when they are due; to refuse new ones, set \
        timerWheelEnable=false",
        names: "timerStopEnqueue timerRocksDBStopScan" },
    NoEffect { why: "timer messages are accepted however many are due at the same time; to limit producers, set \
        quotaSendMessagesPerTopic",
        names: "timerCongestNumEachSlot" },
    NoEffect { why: "RocketMQ's own checks are built in, but the users and rules of a custom class do not apply; \
        create those with raftmq user and raftmq acl",
        names: "authenticationProvider authenticationMetadataProvider authenticationStrategy
        authorizationProvider authorizationMetadataProvider authorizationStrategy" },
    NoEffect { why: "users and rules are in the log, and those in this folder do not apply; create missing ones with \
        raftmq user and raftmq acl",
        names: "authConfigPath" },
    NoEffect { why: "a consumer group can pop up to 262144 messages without acknowledging them; set a lower limit in \
        its consumers",
        names: "enablePopMessageThreshold popInflightMessageThreshold" },
    NoEffect { why: "a new consumer group that pops may get all messages of a queue that is still new; to skip them, \
        use raftmq group reset",
        names: "initPopOffsetByCheckMsgInMem" },
    NoEffect { why: "a popped retry names its original topic, not the retry topic; recognize retries by their number \
        of attempts",
        names: "popResponseReturnActualRetryTopic" },
    NoEffect { why: "consumers that pull get their retries even if these no longer match their SQL92 filter; check \
        them in the consumer after you change a filter",
        names: "filterSupportRetry" },
    NoEffect { why: "a consumer group keeps consuming however far behind it is; to stop one, run raftmq group update \
        GROUP --enabled false",
        names: "disableConsumeIfConsumerReadSlowly consumerFallbehindThreshold" },
    NoEffect { why: "reads of old messages are bounded by bytes in flight, not for each consumer group; to slow \
        consumers down, set quotaReceiveBytesPerTopic",
        names: "coldDataFlowControlEnable cgColdReadThreshold globalColdReadThreshold" },
    NoEffect { why: "pull consumers are always served; to keep an application out, deny its user with raftmq acl",
        names: "rejectPullConsumerEnable" },
    NoEffect { why: "consumer groups named CID_RMQ_SYS_* work even with autoCreateSubscriptionGroup=false; to keep \
        strangers out, set authorizationEnabled=true",
        names: "enableCreateSysGroup" },
    NoEffect { why: "requests to create or change a system topic always fail; remove them from your scripts",
        names: "validateSystemTopicWhenUpdateTopic" },
    NoEffect { why: "topics with message.type=MIXED can always be created; limit who creates topics with raftmq acl",
        names: "enableMixedMessageType" },
    NoEffect { why: "the broker keeps no offsets for broadcasting consumers, so one that loses its own starts anew; \
        keep their offset files on a persistent disk",
        names: "enableBroadcastOffsetStore" },
    NoEffect { why: "a client is forgotten after two minutes without a heartbeat; keep the heartbeat interval of \
        clients below that",
        names: "channelExpiredTimeout" },
    NoEffect { why: "metrics are only served at httpPort, unless that is 0, and are never pushed; let your collector \
        scrape that port",
        names: "metricsPromExporterPort metricsGrpcExporterTarget" },
    // The others concern the internals of RocketMQ.
    NoEffect { why: THREADS, names: "sendMessageThreadPoolNums putMessageFutureThreadPoolNums
        pullMessageThreadPoolNums litePullMessageThreadPoolNums ackMessageThreadPoolNums
        processReplyMessageThreadPoolNums queryMessageThreadPoolNums adminBrokerThreadPoolNums
        clientManageThreadPoolNums consumerManageThreadPoolNums loadBalanceProcessorThreadPoolNums
        heartbeatThreadPoolNums recoverThreadPoolNums endTransactionThreadPoolNums
        sendThreadPoolQueueCapacity putThreadPoolQueueCapacity pullThreadPoolQueueCapacity
        litePullThreadPoolQueueCapacity ackThreadPoolQueueCapacity replyThreadPoolQueueCapacity
        queryThreadPoolQueueCapacity clientManagerThreadPoolQueueCapacity
        consumerManagerThreadPoolQueueCapacity heartbeatThreadPoolQueueCapacity
        endTransactionPoolQueueCapacity adminBrokerThreadPoolQueueCapacity
        loadBalanceThreadPoolQueueCapacity enableFastChannelEventProcess asyncSendEnable
        transactionCheckRocksdbCoreThreads transactionCheckRocksdbMaxThreads
        transactionCheckRocksdbQueueCapacity" },
    NoEffect { why: "waiting requests are limited by their size, not by their time in a queue",
        names: "brokerFastFailureEnable waitTimeMillsInSendQueue waitTimeMillsInPullQueue
        waitTimeMillsInLitePullQueue waitTimeMillsInHeartbeatQueue waitTimeMillsInTransactionQueue
        waitTimeMillsInAckQueue waitTimeMillsInAdminBrokerQueue osPageCacheBusyTimeOutMills
        putMessageTimeout maxAsyncPutMessageRequests highSpeedMode enableNetWorkFlowControl" },
    NoEffect { why: "the log is written in batches by one flush thread and read without mmap",
        names: "transientStorePoolEnable transientStorePoolSize fastFailIfNoBufferInStorePool
        useReentrantLockWhenPutMessage useABSLock spinLockCollisionRetreatOptimalDegree
        topicQueueLockNum commitIntervalCommitLog commitCommitLogLeastPages
        commitCommitLogThoroughInterval flushCommitLogTimed flushCommitLogLeastPages
        flushCommitLogThoroughInterval flushLeastPagesWhenWarmMapedFile warmMapedFileEnable
        flushIntervalConsumeQueue flushConsumeQueueLeastPages flushConsumeQueueThoroughInterval
        mappedFileSwapEnable commitLogForceSwapMapInterval commitLogSwapMapInterval
        commitLogSwapMapReserveFileNum logicQueueForceSwapMapInterval logicQueueSwapMapInterval
        logicQueueSwapMapReserveFileNum cleanSwapedMapInterval writeWithoutMmap wakeCommitWhenPutMessage
        wakeFlushWhenPutMessage sharedByteBufferNum transferMsgByHeap accessMessageInMemoryHotRatio
        maxTransferBytesOnMessageInDisk maxTransferCountOnMessageInDisk
        enableRunningFlagsInFlush syncFlushTimeout dataReadAheadEnable debugLockEnable
        travelCqFileNumWhenGetMessage pullBatchMaxMessageCount maxFilterMessageSize" },
    NoEffect { why: "consume queues and the key index have their own file formats",
        names: "mappedFileSizeConsumeQueue mappedFileSizeConsumeQueueExt enableConsumeQueueExt
        mapperFileSizeBatchConsumeQueue bitMapLengthConsumeQueueExt maxHashSlotNum maxIndexNum
        messageIndexSafe indexFileReadEnable indexFileWriteEnable indexRocksDBEnable putMsgIndexHightWater maxConsumeQueueScan
        sampleSteps sampleCountThreshold searchBcqByCacheEnable useSeparateRetryQueue
        putConsumeQueueDataByFileChannel enableBuildConsumeQueueConcurrently dispatchFromSenderThread
        batchDispatchRequestThreadPoolNums dispatchCqThreads dispatchCqCacheNum enableAsyncReput
        recheckReputOffsetFromCq enableAcceleratedRecovery enableLogConsumeQueueRepeatedlyBuildWhenRecover
        maxRocksDBIndexQueryDays combineCQLoadingCQTypes combineCQPreferCQType combineAssignOffsetCQType
        combineCQEnableCheckSelf combineCQMaxExtraSearchCommitLogFiles iteratorWhenUseRocksdbConsumeQueue readUnCommitted isolateLogEnable" },
    NoEffect { why: "there is only one store, which does not use RocksDB",
        names: "storeType rocksdbCQDoubleWriteEnable cleanRocksDBDirtyCQIntervalMin
        statRocksDBCQIntervalSec memTableFlushIntervalMs realTimePersistRocksDBConfig enableRocksDBLog
        bottomMostCompressionTypeForConsumeQueueStore rocksdbCompressionType rocksdbFlushWalFrequency
        rocksdbWalFileRollingThreshold useSeparateStorePathForRocksdbCQ transRocksDBEnable
        transWriteOriginTransHalfEnable configManagerVersion useSingleRocksDBForAllConfigs
        popConsumerKVServiceEnable popConsumerKVServiceInit popConsumerKVServiceLog
        popConsumerFSServiceInit" },
    NoEffect { why: "checksums are always verified and recovery starts from a checkpoint",
        names: "checkCRCOnRecover checkCommitLogOffsetOnRecover enabledAppendPropCRC forceVerifyPropCRC
        commitLogRecoverMaxNum maxRecoveryCommitlogFiles recoverConcurrently maxChecksumRange
        autoMessageVersionOnTopicLen maxTopicLength" },
    NoEffect { why: "retention deletes whole segments and needs no pacing",
        names: "cleanResourceInterval deleteCommitLogFilesInterval deleteConsumeQueueFilesInterval
        deleteFileBatchMax maxBatchDeleteFilesNum destroyMapedFileIntervalForcibly
        redeleteHangedFileInterval logicalDiskSpaceCleanForciblyThreshold
        correctLogicMinOffsetForceInterval correctLogicMinOffsetSleepInterval enableCleanExpiredOffset
        diskFallRecorded disappearTimeAfterStart compactionMappedFileSize compactionCqMappedFileSize
        compactionScheduleInternal compactionThreadNum maxOffsetMapSize" },
    NoEffect { why: "all data is below storePathRootDir and storePathCommitLog",
        names: "storePathDLedgerCommitLog storePathBrokerIdentity storePathEpochFile replicasPerDiskPartition" },
    NoEffect { why: "replicas copy the Raft log",
        names: "enableBatchPush haSendHeartbeatInterval haHousekeepingInterval haTransferBatchSize
        haFlowControlEnable maxHaTransferByteInSecond haMaxTimeSlaveNotCatchup totalReplicas
        offsetCheckInSlave maxSlaveResendLength syncFromLastFile asyncLearner duplicationEnable
        syncMasterFlushOffsetWhenStartup controllerAddr fetchControllerAddrByDnsLookup
        controllerHeartBeatTimeoutMills syncBrokerMetadataPeriod checkSyncStateSetPeriod
        syncControllerMetadataPeriod brokerElectionPriority syncBrokerMemberGroupPeriod skipPreOnline
        brokerHeartbeatInterval brokerNotActiveTimeoutMillis sendHeartbeatTimeoutMillis
        inBrokerContainer cleanOfflineBrokerInterval lockInStrictMode" },
    NoEffect { why: "topics, groups and offsets are in the log and are not flushed separately",
        names: "flushConsumerOffsetInterval flushConsumerOffsetHistoryInterval flushDelayOffsetInterval
        persistConsumerOffsetIncrementally consumerOffsetUpdateVersionStep delayOffsetUpdateVersionStep
        enableSplitMetadata splitMetadataSize" },
    NoEffect { why: "the broker registers with all name servers immediately after each change",
        names: "forceRegister registerBrokerTimeoutMills compressedRegister enableSplitRegistration
        splitRegistrationSize enableSingleTopicRegister compatibleWithOldNameSrv
        fetchNamesrvAddrInterval updateNameServerAddrPeriod loadBalancePollNameServerInterval" },
    NoEffect { why: "metrics are served at httpPort, unless that is 0",
        names: "metricsGrpcExporterHeader metricGrpcExporterTimeOutInMills metricGrpcExporterIntervalInMills
        metricLoggingExporterIntervalInMills metricsInDelta metricsOtelCardinalityLimit
        metricsExportBatchMaxDataPoints enableConnectionMetrics enableLagAndDlqMetrics
        enableMessageStoreMetrics enablePopMetrics enableRemotingMetrics enableRequestMetrics
        enableStatsMetrics enableTransactionMetrics enableDetailStat accountStatsEnable
        accountStatsPrintZeroValues autoDeleteUnusedStats maxStatsIdleTimeInMinutes commercialBaseCount
        commercialSizePerMsg estimateAccumulation expectConsumerNumUseFilter
        transactionMetricFlushInterval enableScheduleMessageStats printChannelGroups
        printChannelGroupsMinNum" },
    NoEffect { why: "timers are part of the replicated state and exact to the millisecond",
        names: "timerPrecisionMs timerFlushIntervalMs timerGetMessageThreadNum timerPutMessageThreadNum
        timerEnableDisruptor timerEnableCheckMetrics timerInterceptDelayLevel timerMetricSmallThreshold
        timerProgressLogIntervalMs timerSkipUnknownError timerEnableRetryUntilSuccess timerWarmEnable
        timerWheelSnapshotFlush timerWheelSnapshotIntervalMs mappedFileSizeTimerLog
        timerColdDataCheckIntervalMs timerRecallToTimeWheelEnable timerRecallToTimelineEnable
        timerReputServiceCorePoolSize timerReputServiceMaxPoolSize timerReputServiceQueueCapacity
        timerRocksDBEnable timerRocksDBPrecisionMs timerRocksDBRollIntervalHours timerRocksDBRollMaxTps
        timerRocksDBRollRangeHours timerRocksDBTimeExpiredMaxTps appendTopicForTimerDeleteKey
        enableScheduleAsyncDeliver scheduleAsyncDeliverMaxPendingLimit
        scheduleAsyncDeliverMaxResendNum2Blocked" },
    NoEffect { why: "the outcome of a transaction is part of the replicated state, not a message",
        names: "transactionOpBatchInterval transactionOpMsgMaxSize" },
    NoEffect { why: "lite topics are always on, and other light queues (LMQ) are not available in this version",
        names: "enableLmqStats combineCQUseRocksdbForLmq" },
    NoEffect { why: "users and policies are in the log, and every request is checked against them",
        names: "userCacheMaxNum userCacheExpiredSecond userCacheRefreshSecond aclCacheMaxNum
        aclCacheExpiredSecond aclCacheRefreshSecond statefulAuthenticationCacheMaxNum
        statefulAuthenticationCacheExpiredSecond statefulAuthorizationCacheMaxNum
        statefulAuthorizationCacheExpiredSecond configName clusterName" },
    NoEffect { why: "popped messages are part of the replicated state",
        names: "popPollingMapSize popPollingMapExpireTimeSeconds reviveQueueNum reviveInterval reviveMaxSlow
        reviveScanTime reviveAckWaitMs enablePopLog enablePopBufferMerge popCkStayBufferTime
        popCkStayBufferTimeOut popCkMaxBufferSize popCkOffsetMaxQueueSize enablePopBatchAck
        popLongPollingForceNotifyInterval enableNotifyAfterPopOrderLockRelease
        enableNotifyBeforePopCalculateLag popReviveConcurrency popReviveMaxAttemptTimes
        popReviveMaxReturnSizePerRead popReviveSkipIfGroupAbsent retrieveMessageFromPopRetryTopicV1
        enableSkipLongAwaitingAck skipWhenCKRePutReachMaxTimes appendAckAsync appendCkAsync
        useMessageFilterForNotification maxMessageFilterNumForNotification" },
    NoEffect { why: "subscriptions to lite topics and their backlog are part of the replicated state",
        names: "enableLiteEventMode enableLitePopLog liteEventCheckInterval
        liteEventFullDispatchDelayTime liteEventFullDispatchDelayTimeForWildcardGroup
        liteLagCountMetricsEnable liteLagLatencyCollectEnable liteLagLatencyMetricsEnable
        liteLagLatencyTopK liteSubscriptionCheckInterval maxClientEventCount" },
    NoEffect { why: "filters are evaluated when a message is pulled",
        names: "enableCalcFilterBitMap maxErrorRateOfBloomFilter filterDataCleanTimeSpan filterServerNums" },
    NoEffect { why: "reads are bounded by bytes in flight",
        names: "coldDataScanEnable coldCtrStrategyEnable usePIDColdCtrStrategy" },
    NoEffect { why: "subscriptions come from the heartbeats of consumers",
        names: "useStaticSubscription" },
    NoEffect { why: "a client is forgotten after two minutes without a heartbeat",
        names: "subscriptionExpiredTimeout" },
    NoEffect { why: "consumers are notified of changes at once, if notifyConsumerIdsChangedEnable is true",
        names: "realTimeNotifyConsumerChange" },
    NoEffect { why: "producers are always registered", names: "enableRegisterProducer" },
    NoEffect { why: "broadcasting consumers store their offsets themselves",
        names: "broadcastOffsetExpireSecond broadcastOffsetExpireMaxSecond" },
    NoEffect { why: "requests are forwarded only to the leader of the group",
        names: "forwardTimeout" },
    NoEffect { why: PLACE, names: "rocketmqHome brokerConfigPath" },
];
