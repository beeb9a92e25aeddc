"""Schemas for the task block and its nested blocks.

Each line gives the job file name, the JSON name, and the type. `-` marks a field that files cannot set.
"""

BLOCKS = {
    "Task": """
        name Name label
        driver Driver string
        user User string
        lifecycle Lifecycle TaskLifecycle
        config Config map any
        constraint Constraints list Constraint
        affinity Affinities list Affinity
        env Env map string
        service Services list Service
        resources Resources Resources
        restart RestartPolicy RestartPolicy
        meta Meta map string
        kill_timeout KillTimeout duration?
        logs LogConfig LogConfig
        artifact Artifacts list TaskArtifact
        vault Vault Vault
        consul Consul Consul
        template Templates list Template
        dispatch_payload DispatchPayload DispatchPayloadConfig
        volume_mount VolumeMounts list VolumeMount
        csi_plugin CSIPluginConfig TaskCSIPluginConfig omitted
        leader Leader bool
        shutdown_delay ShutdownDelay duration
        kill_signal KillSignal string
        kind Kind string
        scaling ScalingPolicies list ScalingPolicy
        secret Secrets list Secret
        - Identity WorkloadIdentity
        identity Identities list WorkloadIdentity
        action Actions list Action
        schedule Schedule TaskSchedule
    """,
    "TaskLifecycle": """
        hook Hook string required
        sidecar Sidecar bool
    """,
    "Resources": """
        cpu CPU int?
        cores Cores int?
        memory MemoryMB int?
        memory_max MemoryMaxMB int?
        disk DiskMB int?
        network Networks list NetworkResource
        device Devices list RequestedDevice
        numa NUMA NUMAResource
        secrets SecretsMB int?
        iops IOPS int?
        resize Resize string? omitted
    """,
    "LogConfig": """
        max_files MaxFiles int?
        max_file_size MaxFileSizeMB int?
        enabled Enabled bool?
        disabled Disabled bool?
    """,
    "TaskArtifact": """
        source GetterSource string?
        options GetterOptions map string
        headers GetterHeaders map string
        mode GetterMode string?
        insecure GetterInsecure bool?
        destination RelativeDest string?
        chown Chown bool
    """,
    "Vault": """
        policies Policies list string
        role Role string
        namespace Namespace string?
        cluster Cluster string
        env Env bool?
        disable_file DisableFile bool?
        change_mode ChangeMode string?
        change_signal ChangeSignal string?
        allow_token_expiration AllowTokenExpiration bool?
    """,
    "Template": """
        source SourcePath string?
        destination DestPath string?
        data EmbeddedTmpl string?
        change_mode ChangeMode string?
        change_script ChangeScript ChangeScript
        change_signal ChangeSignal string?
        once Once bool?
        splay Splay duration?
        perms Perms string?
        uid Uid int?
        gid Gid int?
        left_delimiter LeftDelim string?
        right_delimiter RightDelim string?
        env Envvars bool?
        vault_grace VaultGrace duration?
        wait Wait WaitConfig
        error_on_missing_key ErrMissingKey bool?
    """,
    "DispatchPayloadConfig": """
        file File string
    """,
    "VolumeMount": """
        volume Volume string?
        destination Destination string?
        read_only ReadOnly bool?
        propagation_mode PropagationMode string?
        selinux_label SELinuxLabel string?
    """,
    "TaskCSIPluginConfig": """
        id ID string
        type Type string
        mount_dir MountDir string
        stage_publish_base_dir StagePublishBaseDir string
        health_timeout HealthTimeout duration
    """,
    "Secret": """
        name Name label
        provider Provider string
        path Path string
        config Config map any
        env Env map string
        change_mode ChangeMode string? omitted
    """,
    "WorkloadIdentity": """
        name Name string
        aud Audience list string
        change_mode ChangeMode string
        change_signal ChangeSignal string
        env Env bool
        file File bool
        filepath Filepath string
        service_name ServiceName string
        ttl TTL duration
        extra_claims ExtraClaims list string
    """,
    "Action": """
        name Name label
        command Command string required
        args Args list string
    """,
    "TaskSchedule": """
        cron Cron TaskScheduleCron
    """,
    "RequestedDevice": """
        name Name label
        count Count uint64?
        share Share int omitted
        constraint Constraints list Constraint
        affinity Affinities list Affinity
    """,
    "NUMAResource": """
        affinity Affinity string
        devices Devices list string
    """,
    "ChangeScript": """
        command Command string?
        args Args list string
        timeout Timeout duration?
        fail_on_error FailOnError bool?
        run_on_first_render RunOnFirstRender bool?
    """,
    "WaitConfig": """
        min Min duration?
        max Max duration?
    """,
    "TaskScheduleCron": """
        start Start string
        end End string
        timezone Timezone string
    """,
}
