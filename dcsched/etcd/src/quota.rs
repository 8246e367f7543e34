//! etcd's space alarm. A member that reaches its quota raises it, and it stays until a client disarms it.

use crate::txn::json_array_items;
use crate::{EtcdClient, EtcdError};
use serde_json::{Value, json};
use std::time::Duration;

/// An etcd member has enough space if this many bytes, or a tenth of its quota, are free.
const FREE_BYTES_MIN: f64 = (16 << 20) as f64;

/// Decides from a member's metrics page whether it has enough space. Before etcd 3.6 no other response has the quota.
fn has_free_space(metrics: &str) -> Option<bool> {
    let value = |name: &str| {
        metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<f64>().ok())
    };
    let (size, quota) =
        (value("etcd_mvcc_db_total_size_in_bytes")?, value("etcd_server_quota_backend_bytes")?);
    // A negative quota means unlimited.
    Some(quota < 0.0 || quota - size >= FREE_BYTES_MIN.min(quota / 10.0))
}

impl EtcdClient {
    /// Fetches etcd's NOSPACE alarms, each with the id of its member.
    fn space_alarms(&mut self, timeout: Duration) -> Result<Vec<Value>, EtcdError> {
        self.post("maintenance/alarm", &json!({ "action": "GET" }), timeout, |answer| {
            Some(json_array_items(&answer["alarms"]).filter(|it| it["alarm"] == "NOSPACE").cloned().collect())
        })
    }

    pub fn is_full(&mut self, timeout: Duration) -> Result<bool, EtcdError> {
        self.space_alarms(timeout).map(|alarms| !alarms.is_empty())
    }

    /// Disarms the space alarms, and no others, if all members that answer have enough space. Returns whether it did. A
    /// full member that has not answered raises the alarm again when it applies a write.
    pub fn disarm_alarm_if_space_is_free(&mut self, timeout: Duration) -> Result<bool, EtcdError> {
        let alarms = self.space_alarms(timeout)?;
        if alarms.is_empty() {
            return Ok(false);
        }
        let metrics = |endpoint: &String| {
            let request = self.agent.get(format!("https://{endpoint}/metrics"));
            request
                .config()
                .timeout_global(Some(timeout))
                .build()
                .call()
                .ok()?
                .body_mut()
                .read_to_string()
                .ok()
        };
        let answers: Vec<bool> =
            self.endpoints.iter().filter_map(|it| has_free_space(&metrics(it)?)).collect();
        if answers.is_empty() || answers.contains(&false) {
            return Ok(false);
        }
        for alarm in alarms {
            let request =
                json!({ "action": "DEACTIVATE", "memberID": alarm["memberID"], "alarm": "NOSPACE" });
            self.post("maintenance/alarm", &request, timeout, |_| Some(()))?;
        }
        Ok(true)
    }
}
