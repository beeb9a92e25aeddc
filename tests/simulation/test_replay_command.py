"""The command that the simulator prints for a failed seed."""

from nomadpy.simulator.__main__ import _parser, _replay_flags


def test_the_replay_command_keeps_every_scenario_flag():
    parser = _parser()
    flags = [f"--{name}" for name, value in vars(parser.parse_args([])).items() if value is False]
    assert sorted(_replay_flags(parser.parse_args(flags)).split()) == sorted(flags)
