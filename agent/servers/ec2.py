"""List the EC2 instances that have a tag, for `provider=aws` in `retry_join`.

The instance metadata service supplies a missing region and credentials. It is queried only on EC2, or at an endpoint that the
operator has configured.
"""

import os
import re
from collections.abc import Mapping
from typing import Any

import botocore.config
import botocore.exceptions
import botocore.parsers
import botocore.session
import botocore.utils

from nomadpy.agent.fingerprint.aws import is_ec2

_CLIENT = botocore.config.Config(
    connect_timeout=5, read_timeout=10, retries={"total_max_attempts": 1}
)


def tagged_addresses(arguments: Mapping[str, str], limit: int) -> list[str]:
    """Return an address of each running instance. Blocks. Raises OSError."""
    filters = [
        {"Name": f"tag:{arguments['tag_key']}", "Values": [arguments["tag_value"]]},
        {"Name": "instance-state-name", "Values": ["running"]},
    ]
    try:
        paginator = _client(arguments).get_paginator("describe_instances")
        pages = paginator.paginate(Filters=filters, PaginationConfig={"MaxItems": limit})
        instances = [row for row in pages.search("Reservations[].Instances[]") if row]
    except botocore.exceptions.ClientError as error:
        code = error.response.get("Error", {}).get("Code")
        raise OSError(f"ec2:DescribeInstances was rejected with {code}") from error
    except (botocore.exceptions.NoCredentialsError, botocore.exceptions.NoRegionError) as error:
        missing = (
            "region" if isinstance(error, botocore.exceptions.NoRegionError) else "credentials"
        )
        raise OSError(
            f"found no {missing} in the query, the environment or EC2's metadata"
        ) from error
    except (
        botocore.exceptions.BotoCoreError,
        botocore.parsers.ResponseParserError,
        ValueError,
    ) as error:
        # Its text may quote a credentials file or the endpoint.
        raise OSError(f"cannot query EC2: {type(error).__name__}") from error
    addresses = (_address(instance, arguments["addr_type"]) for instance in instances)
    return [address for address in addresses if address][:limit]


def _own_region(session: botocore.session.Session) -> str | None:
    """botocore only drops the zone's last letter, which leaves `us-west-2-lax-1` of a Local Zone's name."""
    match = re.match(r"\D+\d+", botocore.utils.IMDSRegionProvider(session).provide() or "")
    return match[0] if match else None


def _client(arguments: Mapping[str, str]) -> Any:
    session = botocore.session.Session()
    region = (
        arguments.get("region")
        or os.environ.get("AWS_REGION")
        or session.get_config_variable("region")
    )
    if is_ec2() or session.get_config_variable("ec2_metadata_service_endpoint"):
        region = region or _own_region(session)
    else:
        session.get_component("credential_provider").remove("iam-role")
    if not region:
        raise botocore.exceptions.NoRegionError
    return session.create_client(
        "ec2",
        region_name=region,
        endpoint_url=arguments.get("endpoint") or None,
        aws_access_key_id=arguments.get("access_key_id") or None,
        aws_secret_access_key=arguments.get("secret_access_key") or None,
        aws_session_token=arguments.get("session_token") or None,
        config=_CLIENT,
    )


def _address(instance: Mapping[str, Any], address_type: str) -> str:
    if address_type == "public_v6":
        interfaces = instance.get("NetworkInterfaces", ())
        entries = (entry for nic in interfaces for entry in nic.get("Ipv6Addresses", ()))
        return next((str(entry["Ipv6Address"]) for entry in entries), "")
    field = "PublicIpAddress" if address_type == "public_v4" else "PrivateIpAddress"
    return str(instance.get(field, ""))
