"""Schemas for service, check, and service mesh blocks.

Each line gives the job file name, the JSON name, and the type. `-` marks a field that files cannot set.
"""

BLOCKS = {
    "Service": """
        name Name string
        tags Tags list string
        canary_tags CanaryTags list string
        enable_tag_override EnableTagOverride bool
        port PortLabel string
        address_mode AddressMode string
        address Address string
        check Checks list ServiceCheck
        check_restart CheckRestart CheckRestart
        connect Connect ConsulConnect
        meta Meta map string
        canary_meta CanaryMeta map string
        tagged_addresses TaggedAddresses map string
        task TaskName string
        on_update OnUpdate string
        identity Identity WorkloadIdentity
        weights Weights ServiceWeights
        provider Provider string
        cluster Cluster string
        kind Kind string
        proxy Proxy ServiceProxy omitted
        ingress Ingress Ingress omitted
    """,
    "Ingress": """
        host_names HostNames list string
        paths Paths list string
        strip_path StripPath bool
        certificate Certificate string
        redirect Redirect bool?
        timeout Timeout duration?
        idle_timeout IdleTimeout duration?
        max_body_mb MaxBodyMB int
        sticky Sticky bool
        protocol Protocol string
        canary_percent CanaryPercent int?
        canary_max_error_percent CanaryMaxErrorPercent int?
        exact_paths ExactPaths list string omitted
        backend_ca BackendCA string? omitted
        backend_name BackendName string? omitted
        middleware Middleware list IngressMiddleware omitted
    """,
    "IngressMiddleware": """
        use Use list string
        allow Allow list string
        rate_limit RateLimit IngressRateLimit
        maintenance Maintenance IngressMaintenance
        redirect_https RedirectHttps bool
        redirect_www RedirectWww bool
        redirect Redirect IngressRedirect
        cors Cors IngressCors
        basic_auth BasicAuth IngressBasicAuth
        forward_auth ForwardAuth IngressForwardAuth
        max_body_bytes MaxBodyBytes int
        strip_prefixes StripPrefixes list string
        rewrite Rewrite IngressRewrite
        add_prefix AddPrefix string
        request_headers RequestHeaders map string
        response_headers ResponseHeaders map string
        hsts Hsts IngressHsts
        compress Compress bool
        error_page ErrorPage list IngressErrorPage
    """,
    "IngressRateLimit": """
        requests Requests int
        period Period duration?
        burst Burst int
    """,
    "IngressMaintenance": """
        body Body string
        allow Allow list string
    """,
    "IngressRedirect": """
        regex Regex string
        replacement Replacement string
        permanent Permanent bool
    """,
    "IngressCors": """
        origins Origins list string
        methods Methods list string
        headers Headers list string
        expose_headers ExposeHeaders list string
        credentials Credentials bool
        max_age MaxAge duration?
    """,
    "IngressBasicAuth": """
        variable Variable string
        users Users list string
        realm Realm string
        user_header UserHeader string
        keep_header KeepHeader bool
    """,
    "IngressForwardAuth": """
        service Service string
        path Path string
        request_headers RequestHeaders list string
        response_headers ResponseHeaders list string
        response_cookies ResponseCookies list string
    """,
    "IngressRewrite": """
        regex Regex string
        replacement Replacement string
    """,
    "IngressHsts": """
        max_age MaxAge duration?
        include_subdomains IncludeSubdomains bool
        preload Preload bool
    """,
    "IngressErrorPage": """
        status Status list int
        body Body string
    """,
    "ServiceProxy": """
        port Port int
        protocol Protocol string
        balance Balance string
        publish Publish bool
        wait Wait duration?
        allow Allow list string
        host_names HostNames list string
    """,
    "ServiceCheck": """
        name Name string
        type Type string
        command Command string
        args Args list string
        path Path string
        protocol Protocol string
        port PortLabel string
        expose Expose bool
        address_mode AddressMode string
        advertise Advertise string
        interval Interval duration
        timeout Timeout duration
        initial_status InitialStatus string
        notes Notes string
        tls_server_name TLSServerName string
        tls_skip_verify TLSSkipVerify bool
        header Header map list string
        method Method string
        check_restart CheckRestart CheckRestart
        grpc_service GRPCService string
        grpc_use_tls GRPCUseTLS bool
        task TaskName string
        success_before_passing SuccessBeforePassing int
        failures_before_critical FailuresBeforeCritical int
        failures_before_warning FailuresBeforeWarning int
        body Body string
        on_update OnUpdate string
        strict Strict bool? omitted
        start_period StartPeriod duration? omitted
        initial_delay InitialDelay duration? omitted
        fail_deployment FailDeployment bool? omitted
    """,
    "CheckRestart": """
        limit Limit int
        grace Grace duration?
        ignore_warnings IgnoreWarnings bool
    """,
    "ConsulConnect": """
        native Native bool
        gateway Gateway ConsulGateway
        sidecar_service SidecarService ConsulSidecarService
        sidecar_task SidecarTask SidecarTask
    """,
    "ServiceWeights": """
        passing Passing int
        warning Warning int
    """,
    "ConsulGateway": """
        proxy Proxy ConsulGatewayProxy
        ingress Ingress ConsulIngressConfigEntry
        terminating Terminating ConsulTerminatingConfigEntry
        mesh Mesh ConsulMeshConfigEntry
    """,
    "ConsulSidecarService": """
        tags Tags list string
        port Port string
        proxy Proxy ConsulProxy
        disable_default_tcp_check DisableDefaultTCPCheck bool
        meta Meta map string
    """,
    "SidecarTask": """
        name Name string
        driver Driver string
        user User string
        config Config map any
        env Env map string
        resources Resources Resources
        meta Meta map string
        kill_timeout KillTimeout duration?
        logs LogConfig LogConfig
        shutdown_delay ShutdownDelay duration?
        kill_signal KillSignal string
        volume_mount VolumeMounts list VolumeMount
        identity Identities list WorkloadIdentity
    """,
    "ConsulGatewayProxy": """
        connect_timeout ConnectTimeout duration?
        envoy_gateway_bind_tagged_addresses EnvoyGatewayBindTaggedAddresses bool
        envoy_gateway_bind_addresses EnvoyGatewayBindAddresses by_label ConsulGatewayBindAddress
        envoy_gateway_no_default_bind EnvoyGatewayNoDefaultBind bool
        envoy_dns_discovery_type EnvoyDNSDiscoveryType string
        config Config map any
    """,
    "ConsulIngressConfigEntry": """
        tls TLS ConsulGatewayTLSConfig
        listener Listeners list ConsulIngressListener
    """,
    "ConsulTerminatingConfigEntry": """
        service Services list ConsulLinkedService
    """,
    "ConsulMeshConfigEntry": "",
    "ConsulProxy": """
        local_service_address LocalServiceAddress string
        local_service_port LocalServicePort int
        expose Expose ConsulExposeConfig
        - ExposeConfig ConsulExposeConfig
        upstreams Upstreams list ConsulUpstream
        transparent_proxy TransparentProxy ConsulTransparentProxy
        config Config map any
    """,
    "ConsulGatewayBindAddress": """
        name Name label
        address Address string
        port Port int
    """,
    "ConsulGatewayTLSConfig": """
        enabled Enabled bool
        tls_min_version TLSMinVersion string
        tls_max_version TLSMaxVersion string
        cipher_suites CipherSuites list string
        sds SDS ConsulGatewayTLSSDSConfig
    """,
    "ConsulIngressListener": """
        port Port int
        protocol Protocol string
        service Services list ConsulIngressService
    """,
    "ConsulLinkedService": """
        name Name string
        ca_file CAFile string
        cert_file CertFile string
        key_file KeyFile string
        sni SNI string
    """,
    "ConsulExposeConfig": """
        path Paths list ConsulExposePath
        - Path list ConsulExposePath
    """,
    "ConsulUpstream": """
        destination_name DestinationName string
        destination_namespace DestinationNamespace string
        destination_peer DestinationPeer string
        destination_partition DestinationPartition string
        destination_type DestinationType string
        local_bind_port LocalBindPort int
        datacenter Datacenter string
        local_bind_address LocalBindAddress string
        local_bind_socket_path LocalBindSocketPath string
        local_bind_socket_mode LocalBindSocketMode string
        mesh_gateway MeshGateway ConsulMeshGateway
        config Config map any
    """,
    "ConsulTransparentProxy": """
        uid UID string
        outbound_port OutboundPort uint16
        exclude_inbound_ports ExcludeInboundPorts list string
        exclude_outbound_ports ExcludeOutboundPorts list uint16
        exclude_outbound_cidrs ExcludeOutboundCIDRs list string
        exclude_uids ExcludeUIDs list string
        no_dns NoDNS bool
    """,
    "ConsulGatewayTLSSDSConfig": """
        cluster_name ClusterName string
        cert_resource CertResource string
    """,
    "ConsulIngressService": """
        name Name string
        hosts Hosts list string
        tls TLS ConsulGatewayTLSConfig
        request_headers RequestHeaders ConsulHTTPHeaderModifiers
        response_headers ResponseHeaders ConsulHTTPHeaderModifiers
        max_connections MaxConnections uint32?
        max_pending_requests MaxPendingRequests uint32?
        max_concurrent_requests MaxConcurrentRequests uint32?
    """,
    "ConsulExposePath": """
        path Path string
        protocol Protocol string
        local_path_port LocalPathPort int
        listener_port ListenerPort string
    """,
    "ConsulMeshGateway": """
        mode Mode string
    """,
    "ConsulHTTPHeaderModifiers": """
        add Add map string
        set Set map string
        remove Remove list string
    """,
}
