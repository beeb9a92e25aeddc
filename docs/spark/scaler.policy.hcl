# The permissions that the "scaler" task needs when ACLs are enabled.
namespace "default" {
  capabilities = ["read-job-scaling", "scale-job"]
}
