//! Customers for the shop, and a check of its books. The simulator and the test on PostgreSQL use both.

use datad_gossip::{CallError, Client};

use super::shop::{Account, BOX_OFFICE, PRICE, Refusal, Seat};

const CUSTOMERS: u64 = 6;
const SEATS: u64 = 40;

/// Acts as a customer. All choices, and the idempotency keys, follow from the `random` number.
pub(crate) async fn visit(client: &Client, random: u64) -> Result<(), CallError<Refusal>> {
    let [action, customer, other, seat, amount, ..] = random.to_le_bytes().map(u64::from);
    let customer = 1 + customer % CUSTOMERS;
    let account = Account::at(client, &customer);
    match action % 10 {
        0..2 => account.top_up(amount % 40).once(random.to_string()).await.map_err(CallError::widen),
        2..6 => account.transfer(1 + other % CUSTOMERS, amount % 20).once(random.to_string()).await,
        action => {
            let seat = Seat::at(client, &(seat % SEATS));
            seat.hold(customer).once(format!("hold-{random}")).await?;
            if action == 9 {
                seat.buy(customer).once(format!("buy-{random}")).await?;
            }
            Ok(())
        }
    }
}

/// Checks a shop without pending messages against the sum that the payment API has `charged`. Returns the number of sold seats.
pub(crate) async fn check(client: &Client, charged: u64) -> Result<u64, CallError> {
    let mut balances = Vec::new();
    let mut seats = Vec::new();
    for id in 0..=CUSTOMERS {
        balances.push(Account::at(client, &id).balance().await?);
        seats.push(Account::at(client, &id).seats().await?);
    }
    assert_eq!(balances.iter().sum::<u64>(), charged, "money is conserved");
    let mut sold = 0;
    for id in 0..SEATS {
        let owners: Vec<u64> = (0..=CUSTOMERS).filter(|owner| seats[*owner as usize].contains(&id)).collect();
        match Seat::at(client, &id).status().await? {
            Seat::Free => assert!(owners.is_empty(), "seat {id} is free, but {owners:?} have paid for it"),
            Seat::Sold(customer) => assert_eq!(owners, [customer], "seat {id} has one owner"),
            seat => panic!("seat {id} is still {seat:?}"),
        }
        sold += owners.len() as u64;
    }
    assert_eq!(balances[BOX_OFFICE as usize], sold * PRICE, "each seat is paid once");
    Ok(sold)
}
