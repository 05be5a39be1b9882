//! Tests `ferry verify` with a create that refers to an existing record, and does not change it: an
//! order names a product.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use prost_reflect::{DynamicMessage, ReflectMessage as _, SerializeOptions};
use serde_json::{Value, json};
use tonic::Code;

use crate::support::{described, desk::Desk};

const PROTO: &str = "syntax = 'proto3'; package s;
    service Shop {
      rpc CreateOrder(Order) returns (Order);
      rpc CreateOrders(Orders) returns (Orders);
      rpc GetOrder(OrderKey) returns (Order);
      rpc GetProduct(ProductKey) returns (Product);
    }
    message Order { string product_id = 1; string order_id = 2; int32 quantity = 3; }
    message Orders { repeated Order orders = 1; }
    message OrderKey { string order_id = 1; }
    message ProductKey { string product_id = 1; }
    message Product { string product_id = 1; int32 price = 2; bool available = 3; string unit = 4; }";
const WRITE: &str = "verify --allow-writes --skip-timing --orders 1 --write \
                     --atomic CreateOrders --apart-by CreateOrders=order_id";

#[derive(Clone, Default)]
struct Shop {
    orders: BTreeMap<String, Value>,
    /// Whether the batch method forgets to refuse a negative quantity.
    is_careless: bool,
    /// Whether the server chooses the `order_id`.
    assigns_ids: bool,
}

impl Shop {
    fn answer(&mut self, method: &str, asked: &Value) -> Result<Value, Code> {
        match method {
            "CreateOrder" => self.create(asked, true),
            "CreateOrders" => {
                let (mut changed, checks) = (self.clone(), !self.is_careless);
                let orders = asked["orders"].as_array().into_iter().flatten();
                let orders = orders.map(|order| changed.create(order, checks));
                let orders: Vec<_> = orders.collect::<Result<_, _>>()?;
                *self = changed;
                Ok(json!({"orders": orders}))
            }
            "GetOrder" => {
                let id = asked["order_id"].as_str().unwrap_or_default();
                self.orders.get(id).cloned().ok_or(Code::NotFound)
            }
            _ => Ok(json!({"product_id": asked["product_id"], "price": 7})),
        }
    }

    fn create(&mut self, order: &Value, checks: bool) -> Result<Value, Code> {
        let mut order = order.clone();
        if self.assigns_ids {
            order["order_id"] = json!(format!("order{}", self.orders.len()));
        }
        let id = order["order_id"].as_str().ok_or(Code::InvalidArgument)?;
        if checks && order["quantity"].as_i64().is_some_and(i64::is_negative) {
            return Err(Code::InvalidArgument);
        }
        if self.orders.contains_key(id) {
            return Err(Code::AlreadyExists);
        }
        self.orders.insert(id.to_owned(), order.clone());
        Ok(order)
    }

    /// Returns samples that order two real products, and read each order back.
    fn samples(&self) -> String {
        let lines = ["a", "b"].map(|name| {
            let mut request = json!({"product_id": format!("real-{name}"), "quantity": 2});
            let mut id = format!("{{{{{name}.order_id}}}}");
            if !self.assigns_ids {
                id = format!("{{{{run}}}}-{name}");
                request["order_id"] = json!(id);
            }
            let create = json!({"method": "CreateOrder", "name": name, "request": request});
            let read = json!({"method": "GetOrder", "request": {"order_id": id}});
            format!("{create}\n{read}\n")
        });
        lines.concat()
    }

    /// Runs `verify --write` against this shop. Returns the rule that it leaves, and its output.
    async fn verified(self) -> (Value, String) {
        let desk = Desk::new();
        desk.write("s.proto", PROTO);
        desk.write("samples.jsonl", &self.samples());
        let shop = Arc::new(Mutex::new(self));
        let answer = move |method: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| {
            let names = SerializeOptions::new().use_proto_field_name(true);
            let asked = asked.serialize_with_options(serde_json::value::Serializer, &names);
            match shop.lock().unwrap().answer(method, &asked.unwrap()) {
                Ok(fields) => {
                    *reply = DynamicMessage::deserialize(reply.descriptor(), fields).unwrap();
                    Code::Ok
                }
                Err(code) => code,
            }
        };
        let pool = described::compiled(&desk.0.path().join("s.proto"));
        let address = described::serve(&pool, "s.Shop", answer).await;
        let policy = format!(
            "version: 2
upstream: http://{address}
descriptors: [s.proto]
methods:
  - selector: s.Shop/CreateOrder
    mode: observe
    call: s.Shop/CreateOrders
    batched_field: orders
    reply: {{subresponse_field: orders}}
"
        );
        desk.write("policy.yaml", &policy);
        let out = desk.run(WRITE, &[]).await.out;
        let policy: Value = serde_yaml::from_str(&desk.read("policy.yaml")).unwrap();
        (policy["methods"][0].clone(), out)
    }
}

#[tokio::test]
async fn an_order_of_a_real_product_is_enforced_with_its_whole_window() {
    for assigns_ids in [false, true] {
        let shop = Shop {
            assigns_ids,
            ..Shop::default()
        };
        let (rule, out) = shop.verified().await;
        assert_eq!(rule["mode"], "enforce", "{out}");
        assert!(
            out.contains("same stored values, as read by GetOrder"),
            "{out}"
        );
        assert!(rule["window"].is_null(), "{rule}");
    }
}

#[tokio::test]
async fn the_trials_vary_the_quantity_of_such_an_order() {
    let shop = Shop {
        is_careless: true,
        ..Shop::default()
    };
    let (rule, out) = shop.verified().await;
    assert_eq!(rule["mode"], "observe", "{out}");
    assert!(out.contains("invalid quantity"), "{out}");
}
