"""Federation settings."""

import pytest

from nomadpy.config.load import load_text
from nomadpy.config.unused import unused_settings
from nomadpy.daemon.settings import server_settings
from nomadpy.runtime.errors import ConfigError

SERVER = 'data_dir = "/data"\nserver {\nenabled = true\nauthoritative_region = "east"\n%s\n}'


def test_an_authoritative_region_alone_opens_nothing() -> None:
    config = load_text(SERVER % "")
    settings = server_settings(config, "id", "a:1", "a:2")
    assert (settings.federated_regions, settings.replicates_from) == ((), "")
    assert "federated_regions" in unused_settings(config)[0]


@pytest.mark.parametrize(
    ("names", "text"), [('"west"', "must also be listed"), ('"east", "*"', "invalid region name")]
)
def test_the_region_list_needs_valid_names_and_the_authoritative_region(
    names: str, text: str
) -> None:
    with pytest.raises(ConfigError, match=text):
        load_text(SERVER % f"federated_regions = [{names}]")
