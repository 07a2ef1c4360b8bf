//! Customers for the shop, and a check of its books. The simulator and the test on PostgreSQL use both.

use datad_gossip::{Client, DurableError};

use super::shop::{Account, AccountRequest, BOX_OFFICE, PRICE, Seat, SeatRequest};

const CUSTOMERS: u64 = 6;
const SEATS: u64 = 40;

/// Acts as a customer. All choices, and the idempotency keys, follow from the `random` number.
pub(crate) async fn visit(client: &Client, random: u64) -> Result<(), DurableError> {
    let [action, customer, other, seat, amount, ..] = random.to_le_bytes().map(u64::from);
    let customer = 1 + customer % CUSTOMERS;
    let request = match action % 10 {
        0..2 => AccountRequest::TopUp(amount % 40),
        2..6 => AccountRequest::Transfer { to: 1 + other % CUSTOMERS, amount: amount % 20 },
        action => {
            let seat = client.durable::<Seat>(&(seat % SEATS));
            seat.ask_once(format!("hold-{random}"), SeatRequest::Hold(customer)).await?;
            if action == 9 {
                seat.ask_once(format!("buy-{random}"), SeatRequest::Buy(customer)).await?;
            }
            return Ok(());
        }
    };
    client.durable::<Account>(&customer).ask_once(random.to_string(), request).await.map(drop)
}

/// Checks a shop without pending messages against the sum that the payment API has `charged`. Returns the number of sold seats.
pub(crate) async fn check(client: &Client, charged: u64) -> Result<u64, DurableError> {
    let mut accounts = Vec::new();
    for id in 0..=CUSTOMERS {
        accounts.push(client.durable::<Account>(&id).ask(AccountRequest::Read).await?);
    }
    assert_eq!(accounts.iter().map(|account| account.balance).sum::<u64>(), charged, "money is conserved");
    let mut sold = 0;
    for id in 0..SEATS {
        let owners: Vec<u64> = (0..=CUSTOMERS).filter(|owner| accounts[*owner as usize].seats.contains(&id)).collect();
        match client.durable::<Seat>(&id).ask(SeatRequest::Read).await? {
            Seat::Free => assert!(owners.is_empty(), "seat {id} is free, but {owners:?} have paid for it"),
            Seat::Sold(customer) => assert_eq!(owners, [customer], "seat {id} has one owner"),
            seat => panic!("seat {id} is still {seat:?}"),
        }
        sold += owners.len() as u64;
    }
    assert_eq!(accounts[BOX_OFFICE as usize].balance, sold * PRICE, "each seat is paid once");
    Ok(sold)
}
