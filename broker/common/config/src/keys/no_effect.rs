//! Keys of RocketMQ that are accepted and have no effect, each with its reason.

use super::NoEffect;

const THREADS: &str = "requests are not queued per thread pool";

const PLACE: &str = "the process has no installation folder; the file is given with -c";

pub(super) const NAMESRV_NO_EFFECT: &[NoEffect] = &[
    NoEffect { why: THREADS, names: "clientRequestThreadPoolNums clientRequestThreadPoolQueueCapacity
        defaultThreadPoolNums defaultThreadPoolQueueCapacity unRegisterBrokerQueueCapacity" },
    NoEffect { why: "the leader always registers with the lowest broker id", names: "notifyMinBrokerIdChanged" },
    NoEffect { why: PLACE, names: "rocketmqHome configStorePath productEnvName clusterTest" },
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
        serverChannelMaxIdleTimeSeconds channelNotActiveInterval clientChannelMaxIdleTimeSeconds
        clientCloseSocketIfTimeout maxReconnectIntervalTimeSeconds scanAvailableNameSrv
        enableReconnectForGoAway socksProxyConfig",
    },
    NoEffect {
        why: "a stopping process hands its leadership over and closes its connections",
        names: "enableShutdownGracefully shutdownWaitTimeSeconds",
    },
];

pub(super) const BROKER_NO_EFFECT: &[NoEffect] = &[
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
        putMessageTimeout maxAsyncPutMessageRequests highSpeedMode enableNetWorkFlowControl
        startAcceptSendRequestTimeStamp" },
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
        names: "cleanResourceInterval deleteCommitLogFilesInterval
        deleteConsumeQueueFilesInterval deleteFileBatchMax maxBatchDeleteFilesNum
        destroyMapedFileIntervalForcibly redeleteHangedFileInterval
        logicalDiskSpaceCleanForciblyThreshold correctLogicMinOffsetForceInterval
        correctLogicMinOffsetSleepInterval enableCleanExpiredOffset diskFallRecorded
        disappearTimeAfterStart enableCompaction compactionMappedFileSize compactionCqMappedFileSize
        compactionScheduleInternal compactionThreadNum maxOffsetMapSize" },
    NoEffect { why: "all data is below storePathRootDir and storePathCommitLog",
        names: "storePathDLedgerCommitLog storePathBrokerIdentity storePathEpochFile
        readOnlyCommitLogStorePaths replicasPerDiskPartition messageStorePlugIn" },
    NoEffect { why: "replicas copy the Raft log",
        names: "enableBatchPush haSendHeartbeatInterval haHousekeepingInterval
        haTransferBatchSize haFlowControlEnable maxHaTransferByteInSecond haMaxTimeSlaveNotCatchup
        totalReplicas allAckInSyncStateSet offsetCheckInSlave maxSlaveResendLength syncFromLastFile
        asyncLearner duplicationEnable syncMasterFlushOffsetWhenStartup controllerAddr
        fetchControllerAddrByDnsLookup controllerHeartBeatTimeoutMills syncBrokerMetadataPeriod
        checkSyncStateSetPeriod syncControllerMetadataPeriod brokerElectionPriority
        syncBrokerMemberGroupPeriod skipPreOnline brokerHeartbeatInterval
        brokerNotActiveTimeoutMillis sendHeartbeatTimeoutMillis inBrokerContainer
        cleanOfflineBrokerInterval lockInStrictMode" },
    NoEffect { why: "topics, groups and offsets are in the log and are not flushed separately",
        names: "flushConsumerOffsetInterval flushConsumerOffsetHistoryInterval flushDelayOffsetInterval
        persistConsumerOffsetIncrementally consumerOffsetUpdateVersionStep delayOffsetUpdateVersionStep
        enableSplitMetadata splitMetadataSize" },
    NoEffect { why: "the broker registers with all name servers immediately after each change",
        names: "forceRegister registerBrokerTimeoutMills compressedRegister enableSplitRegistration
        splitRegistrationSize enableSingleTopicRegister compatibleWithOldNameSrv
        fetchNamesrvAddrByAddressServer fetchNameSrvAddrByDnsLookup fetchNamesrvAddrInterval
        updateNameServerAddrPeriod loadBalancePollNameServerInterval" },
    NoEffect { why: "metrics are served at httpPort, unless that is 0",
        names: "metricsPromExporterPort metricsPromExporterHost
        metricsGrpcExporterTarget metricsGrpcExporterHeader metricGrpcExporterTimeOutInMills
        metricGrpcExporterIntervalInMills metricLoggingExporterIntervalInMills
        metricsInDelta metricsOtelCardinalityLimit metricsExportBatchMaxDataPoints
        enableConnectionMetrics enableLagAndDlqMetrics enableMessageStoreMetrics enablePopMetrics
        enableRemotingMetrics enableRequestMetrics enableStatsMetrics enableTransactionMetrics
        enableDetailStat accountStatsEnable accountStatsPrintZeroValues autoDeleteUnusedStats
        maxStatsIdleTimeInMinutes commercialBaseCount commercialSizePerMsg estimateAccumulation
        expectConsumerNumUseFilter transactionMetricFlushInterval enableScheduleMessageStats
        printChannelGroups printChannelGroupsMinNum" },
    NoEffect { why: "timers are part of the replicated state and exact to the millisecond",
        names: "timerPrecisionMs timerFlushIntervalMs
        timerGetMessageThreadNum timerPutMessageThreadNum timerEnableDisruptor
        timerEnableCheckMetrics timerInterceptDelayLevel timerMetricSmallThreshold
        timerProgressLogIntervalMs timerStopEnqueue timerCongestNumEachSlot timerSkipUnknownError
        timerEnableRetryUntilSuccess timerWarmEnable timerWheelSnapshotFlush timerWheelSnapshotIntervalMs
        mappedFileSizeTimerLog timerColdDataCheckIntervalMs timerRecallToTimeWheelEnable
        timerRecallToTimelineEnable timerReputServiceCorePoolSize timerReputServiceMaxPoolSize
        timerReputServiceQueueCapacity timerRocksDBEnable timerRocksDBPrecisionMs
        timerRocksDBRollIntervalHours timerRocksDBRollMaxTps timerRocksDBRollRangeHours
        timerRocksDBStopScan timerRocksDBTimeExpiredMaxTps appendTopicForTimerDeleteKey
        enableScheduleAsyncDeliver scheduleAsyncDeliverMaxPendingLimit
        scheduleAsyncDeliverMaxResendNum2Blocked" },
    NoEffect { why: "the outcome of a transaction is part of the replicated state, not a message",
        names: "transactionOpBatchInterval transactionOpMsgMaxSize" },
    NoEffect { why: "lite topics are always on, and other light queues (LMQ) are not available in this version",
        names: "enableLmq enableLmqStats enableMultiDispatch
        combineCQUseRocksdbForLmq" },
    NoEffect { why: "users and policies are in the log, and every request is checked against them",
        names: "authConfigPath authenticationProvider authenticationMetadataProvider
        authenticationStrategy authorizationProvider authorizationMetadataProvider
        authorizationStrategy userCacheMaxNum
        userCacheExpiredSecond userCacheRefreshSecond aclCacheMaxNum aclCacheExpiredSecond
        aclCacheRefreshSecond statefulAuthenticationCacheMaxNum
        statefulAuthenticationCacheExpiredSecond statefulAuthorizationCacheMaxNum
        statefulAuthorizationCacheExpiredSecond configName clusterName" },
    NoEffect { why: "popped messages are part of the replicated state",
        names: "popPollingMapSize popPollingMapExpireTimeSeconds
        reviveQueueNum reviveInterval reviveMaxSlow reviveScanTime reviveAckWaitMs enablePopLog
        enablePopBufferMerge popCkStayBufferTime popCkStayBufferTimeOut popCkMaxBufferSize
        popCkOffsetMaxQueueSize enablePopBatchAck popLongPollingForceNotifyInterval
        enableNotifyAfterPopOrderLockRelease enableNotifyBeforePopCalculateLag
        enablePopMessageThreshold popInflightMessageThreshold initPopOffsetByCheckMsgInMem
        popReviveConcurrency
        popReviveMaxAttemptTimes popReviveMaxReturnSizePerRead popReviveSkipIfGroupAbsent
        popResponseReturnActualRetryTopic retrieveMessageFromPopRetryTopicV1
        enableSkipLongAwaitingAck skipWhenCKRePutReachMaxTimes appendAckAsync appendCkAsync
        useMessageFilterForNotification maxMessageFilterNumForNotification" },
    NoEffect { why: "subscriptions to lite topics and their backlog are part of the replicated state",
        names: "enableLiteEventMode enableLitePopLog liteEventCheckInterval
        liteEventFullDispatchDelayTime liteEventFullDispatchDelayTimeForWildcardGroup
        liteLagCountMetricsEnable liteLagLatencyCollectEnable liteLagLatencyMetricsEnable
        liteLagLatencyTopK liteSubscriptionCheckInterval maxClientEventCount" },
    NoEffect { why: "filters are evaluated when a message is pulled",
        names: "enableCalcFilterBitMap maxErrorRateOfBloomFilter
        filterDataCleanTimeSpan filterSupportRetry filterServerNums" },
    NoEffect { why: "reads are bounded by bytes in flight", names: "coldDataFlowControlEnable
        coldDataScanEnable coldCtrStrategyEnable usePIDColdCtrStrategy cgColdReadThreshold
        globalColdReadThreshold consumerFallbehindThreshold disableConsumeIfConsumerReadSlowly" },
    NoEffect { why: "subscriptions come from the heartbeats of consumers",
        names: "useStaticSubscription" },
    NoEffect { why: "pull consumers are always served", names: "rejectPullConsumerEnable" },
    NoEffect { why: "a client is forgotten after two minutes without a heartbeat",
        names: "channelExpiredTimeout subscriptionExpiredTimeout" },
    NoEffect { why: "consumers are notified of changes at once, if notifyConsumerIdsChangedEnable is true",
        names: "realTimeNotifyConsumerChange" },
    NoEffect { why: "producers are always registered", names: "enableRegisterProducer" },
    NoEffect { why: "system groups need not be created", names: "enableCreateSysGroup" },
    NoEffect { why: "system topics are always protected from changes",
        names: "validateSystemTopicWhenUpdateTopic" },
    NoEffect { why: "a topic accepts every supported message type",
        names: "enableMixedMessageType" },
    NoEffect { why: "broadcasting consumers store their offsets themselves",
        names: "enableBroadcastOffsetStore broadcastOffsetExpireSecond
        broadcastOffsetExpireMaxSecond" },
    NoEffect { why: "requests are forwarded only to the leader of the group",
        names: "enableRemoteEscape forwardTimeout" },
    NoEffect { why: PLACE, names: "rocketmqHome brokerConfigPath" },
];
