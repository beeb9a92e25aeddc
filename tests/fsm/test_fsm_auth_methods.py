"""Auth methods and binding rules in the state."""

from nomadpy.feature_state.auth_methods import (
    ACLAuthMethodDelete,
    ACLAuthMethodUpsert,
    ACLBindingRuleDelete,
    ACLBindingRuleUpsert,
    acl_auth_method,
    acl_binding_rules_by_method,
)
from nomadpy.models.access.auth_method import (
    AssertionKey,
    AuthMethod,
    AuthMethodConfig,
    BindingRule,
    ClientAssertion,
)
from tests.support.fsm.fsm_samples import Machine


def test_update_keeps_create_time_and_sets_modify_time() -> None:
    m = Machine()
    m.run(ACLAuthMethodUpsert(methods=[AuthMethod(name="ci", type="JWT")]))
    first = acl_auth_method(m.state, "ci")
    m.run(ACLAuthMethodUpsert(methods=[AuthMethod(name="ci", type="OIDC")]))
    second = acl_auth_method(m.state, "ci")
    assert first is not None
    assert second is not None
    assert (second.type, second.create_index) == ("OIDC", first.create_index)
    assert second.create_time == first.create_time != ""
    assert second.modify_index > first.modify_index


def test_only_one_method_is_the_default() -> None:
    m = Machine()
    m.run(ACLAuthMethodUpsert(methods=[AuthMethod(name="a", default=True)]))
    m.run(ACLAuthMethodUpsert(methods=[AuthMethod(name="a", default=True)]))
    assert (
        m.apply_rejected(ACLAuthMethodUpsert(methods=[AuthMethod(name="b", default=True)])).message
        == "default method already exists: a"
    )


def test_a_rule_needs_its_method_and_outlives_it() -> None:
    m = Machine()
    rule = BindingRule(id="b1", auth_method="ci")
    assert (
        m.apply_rejected(ACLBindingRuleUpsert(rules=[rule])).message
        == "ACL auth method ci not found"
    )
    m.run(ACLAuthMethodUpsert(methods=[AuthMethod(name="ci")]))
    m.run(ACLBindingRuleUpsert(rules=[rule]))
    m.run(ACLAuthMethodDelete(names=["ci"]))
    assert [rule.id for rule in acl_binding_rules_by_method(m.state, "ci")] == ["b1"]
    m.run(ACLBindingRuleDelete(ids=["b1"]))
    assert not acl_binding_rules_by_method(m.state, "ci")


def test_deleting_a_missing_object_fails() -> None:
    m = Machine()
    assert (
        m.apply_rejected(ACLAuthMethodDelete(names=["ci"])).message == "ACL auth method not found"
    )
    assert (
        m.apply_rejected(ACLBindingRuleDelete(ids=["b1"])).message == "ACL binding rule not found"
    )


def test_no_secret_of_a_method_is_in_its_repr() -> None:
    assertion = ClientAssertion(private_key=AssertionKey(pem_key="hidden"))
    config = AuthMethodConfig(oidc_client_secret="hidden", oidc_client_assertion=assertion)
    method = AuthMethod(name="sso", config=config)
    text = f"{method!r} {config} {assertion} {ACLAuthMethodUpsert(methods=[method])}"
    assert "sso" in text
    assert "hidden" not in text
