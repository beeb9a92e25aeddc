"""Recommendation.*: resource recommendations. Lookups by ID are authorized in the recommendation's own namespace."""

from nomadpy.models.autoscaling.recommendation import RecommendationsApply, RecommendationWrite
from nomadpy.rpc.authorization import Needs, by_rows, in_listed_namespaces
from nomadpy.rpc.method import read, write

_SUBMIT: Needs = ("namespace:submit-recommendation", "namespace:submit-job")

LIST = read("Recommendation.List", "namespace:read-job", *_SUBMIT, authorize=in_listed_namespaces)
GET = read("Recommendation.Get", "namespace:read-job", *_SUBMIT, authorize=by_rows)
UPSERT = write("Recommendation.Upsert", RecommendationWrite, *_SUBMIT)
# Whoever may submit one may also dismiss one.
APPLY = write(
    "Recommendation.Apply", RecommendationsApply, "namespace:submit-job", authorize=by_rows
)
