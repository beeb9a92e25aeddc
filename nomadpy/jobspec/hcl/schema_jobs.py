"""Schemas for the job and group blocks, including placement.

Each line gives the job file name, the JSON name, and the type. `-` marks a field that files cannot set, and `+`
marks one that normalize.py or job.py relocates.
"""

BLOCKS = {
    "Job": """
        region Region string?
        namespace Namespace string?
        id ID string?
        name Name string?
        type Type string?
        priority Priority int?
        all_at_once AllAtOnce bool?
        datacenters Datacenters list string
        node_pool NodePool string?
        constraint Constraints list Constraint
        affinity Affinities list Affinity
        group TaskGroups list TaskGroup
        update Update UpdateStrategy
        multiregion Multiregion Multiregion
        spread Spreads list Spread
        periodic Periodic PeriodicConfig
        parameterized ParameterizedJob ParameterizedJobConfig
        reschedule Reschedule ReschedulePolicy
        migrate Migrate MigrateStrategy
        depends_on DependsOn list Dependency omitted
        network_policy NetworkPolicy NetworkPolicy omitted
        runs RunPolicy RunPolicy omitted
        meta Meta map string
        ui UI JobUIConfig
        task +tasks list Task
        env +env map string
        vault +vault Vault
        secret +secrets list Secret
        - Stop bool?
        - ParentID string?
        - Dispatched bool
        - DispatchIdempotencyToken string?
        - Payload bytes
        - ConsulNamespace string?
        - VaultNamespace string?
        - NomadTokenID string?
        - Status string?
        - StatusDescription string?
        - Stable bool?
        - Version uint64?
        - SubmitTime int64?
        - CreateIndex uint64?
        - ModifyIndex uint64?
        - JobModifyIndex uint64?
        - VersionTag JobVersionTag
    """,
    "Constraint": """
        attribute LTarget string
        value RTarget string
        operator Operand string
        version +version string
        semver +semver string
        regexp +regexp string
        set_contains +set_contains string
        set_contains_all +set_contains_all string
        set_contains_any +set_contains_any string
        distinct_hosts +distinct_hosts string
        distinct_property +distinct_property string
    """,
    "Affinity": """
        attribute LTarget string
        value RTarget string
        operator Operand string
        weight Weight int8?
        version +version string
        semver +semver string
        regexp +regexp string
        set_contains +set_contains string
        set_contains_all +set_contains_all string
        set_contains_any +set_contains_any string
    """,
    "TaskGroup": """
        name Name label
        count Count int?
        constraint Constraints list Constraint
        affinity Affinities list Affinity
        task Tasks list Task
        spread Spreads list Spread
        volume Volumes by_label VolumeRequest
        restart RestartPolicy RestartPolicy
        disconnect Disconnect DisconnectStrategy
        reschedule ReschedulePolicy ReschedulePolicy
        ephemeral_disk EphemeralDisk EphemeralDisk
        update Update UpdateStrategy
        migrate Migrate MigrateStrategy
        network Networks list NetworkResource
        meta Meta map string
        service Services list Service
        shutdown_delay ShutdownDelay duration?
        max_run_duration MaxRunDuration duration?
        on_interruption OnInterruption string? omitted
        stop_after_client_disconnect StopAfterClientDisconnect duration?
        max_client_disconnect MaxClientDisconnect duration?
        scaling Scaling ScalingPolicy
        consul Consul Consul
        env +env map string
        vault +vault Vault
        secret +secrets list Secret
        prevent_reschedule_on_lost PreventRescheduleOnLost bool?
        depends_on DependsOn list Dependency omitted
        availability Availability Availability omitted
    """,
    "Availability": """
        min_up MinUp string
        window Window duration omitted
    """,
    "NetworkPolicy": """
        allow_from AllowFrom list string omitted
        egress Egress Egress omitted
        isolate Isolate bool omitted
    """,
    "Egress": """
        allow Allow list string omitted
    """,
    "Dependency": """
        job Job string omitted
        namespace Namespace string omitted
        group Group string omitted
        service Service string omitted
        condition Condition string omitted
        on_failure OnFailure string omitted
    """,
    "UpdateStrategy": """
        stagger Stagger duration?
        max_parallel MaxParallel int?
        health_check HealthCheck string?
        min_healthy_time MinHealthyTime duration?
        healthy_deadline HealthyDeadline duration?
        progress_deadline ProgressDeadline duration?
        canary Canary int?
        auto_revert AutoRevert bool?
        auto_promote AutoPromote bool?
    """,
    "Multiregion": """
        strategy Strategy MultiregionStrategy
        region Regions list MultiregionRegion
        failover Failover MultiregionFailover omitted
    """,
    "MultiregionFailover": """
        after After duration omitted
    """,
    "Spread": """
        attribute Attribute string
        weight Weight int8?
        target SpreadTarget list SpreadTarget
    """,
    "PeriodicConfig": """
        enabled Enabled bool?
        cron Spec string?
        crons Specs list string
        - SpecType string?
        prohibit_overlap ProhibitOverlap bool?
        time_zone TimeZone string?
        max_running MaxRunning int omitted
    """,
    "ParameterizedJobConfig": """
        payload Payload string
        meta_required MetaRequired list string
        meta_optional MetaOptional list string
        max_running MaxRunning int omitted
        concurrency_key ConcurrencyKey string omitted
    """,
    "RunPolicy": """
        max_count MaxCount int omitted
        max_time_limit MaxTimeLimit duration omitted
        max_retries MaxRetries int omitted
        max_priority MaxPriority int omitted
        max_cpu MaxCPU int omitted
        max_memory MaxMemoryMB int omitted
        max_queued MaxQueued int omitted
        max_rate MaxRate float omitted
        retention Retention duration omitted
        notify Notify string omitted
        callers Callers list string omitted
        workers Workers Workers omitted
    """,
    "Workers": """
        min Min int omitted
        max Max int omitted
        concurrency Concurrency int omitted
        port Port int omitted
        path Path string omitted
        idle_timeout IdleTimeout duration omitted
        start_timeout StartTimeout duration omitted
        batch_size BatchSize int omitted
        batch_wait BatchWait duration omitted
        max_runs MaxRuns int omitted
    """,
    "ReschedulePolicy": """
        attempts Attempts int?
        interval Interval duration?
        delay Delay duration?
        delay_function DelayFunction string?
        max_delay MaxDelay duration?
        unlimited Unlimited bool?
    """,
    "MigrateStrategy": """
        max_parallel MaxParallel int?
        health_check HealthCheck string?
        min_healthy_time MinHealthyTime duration?
        healthy_deadline HealthyDeadline duration?
    """,
    "JobUIConfig": """
        description Description string
        link Links list JobUILink
    """,
    "VolumeRequest": """
        name Name label
        type Type string
        source Source string
        read_only ReadOnly bool
        sticky Sticky bool
        access_mode AccessMode string
        attachment_mode AttachmentMode string
        mount_options MountOptions CSIMountOptions
        per_alloc PerAlloc bool
    """,
    "RestartPolicy": """
        interval Interval duration?
        attempts Attempts int?
        delay Delay duration?
        mode Mode string?
        render_templates RenderTemplates bool?
    """,
    "DisconnectStrategy": """
        lost_after LostAfter duration?
        stop_on_client_after StopOnClientAfter duration?
        replace Replace bool?
        reconcile Reconcile string?
    """,
    "EphemeralDisk": """
        sticky Sticky bool?
        migrate Migrate bool?
        size SizeMB int?
    """,
    "NetworkResource": """
        mode Mode string
        device Device string
        cidr CIDR string
        ip IP string
        dns DNS DNSConfig
        reserved_ports ReservedPorts list Port
        port DynamicPorts list Port
        hostname Hostname string
        mbits MBits int?
        cni CNI CNIConfig
    """,
    "ScalingPolicy": """
        min Min int64?
        max Max int64?
        policy Policy map any
        enabled Enabled bool?
        type Type string
        - ID string
        - Namespace string
        - Target map string
        - CreateIndex uint64
        - ModifyIndex uint64
    """,
    "Consul": """
        namespace Namespace string
        cluster Cluster string
        partition Partition string
    """,
    "MultiregionStrategy": """
        max_parallel MaxParallel int?
        on_failure OnFailure string?
    """,
    "MultiregionRegion": """
        name Name label
        count Count int?
        datacenters Datacenters list string
        node_pool NodePool string
        meta Meta map string
    """,
    "SpreadTarget": """
        value Value label
        percent Percent uint8
    """,
    "JobUILink": """
        label Label string
        url URL string
    """,
    "CSIMountOptions": """
        fs_type FSType string
        mount_flags MountFlags list string
    """,
    "DNSConfig": """
        servers Servers list string
        searches Searches list string
        options Options list string
    """,
    "Port": """
        label Label label
        static Value int
        to To int
        host_network HostNetwork string
        ignore_collision IgnoreCollision bool
    """,
    "CNIConfig": """
        args Args map string
    """,
}
