use super::*;
use crate::golden;

#[test]
fn lists_grant_what_the_table_says() {
    let owner = Identity { uid: 10, gid: 20 };
    golden::check("access.txt", include_str!("../../testdata/access.txt"), |row| {
        let (who, list) = row.split_once(" @ ").expect("UID/GID @ LIST");
        let words: Vec<_> = who.split(' ').collect();
        let ids: Vec<u32> = words[0].split(['/', '+']).map(|id| id.parse().expect("an ID")).collect();
        let (identity, groups) = (Identity { uid: ids[0], gid: ids[1] }, ids[2..].to_vec().try_into());
        let ownership = match list.parse() {
            Ok(acl) => Ownership { owner, acl },
            Err(error) => return AccessError::to_string(&error),
        };
        let rights = |resource| Rights::of(User::new(identity, &groups), resource, &ownership);
        let outcome = match words[1..] {
            [] => Ok(ownership.grants(identity)),
            ["pool"] => Ok(rights(Resource::Pool).granted()),
            ["container"] => Ok(rights(Resource::Container).granted()),
            ["connect", asked] => rights(Resource::Pool).connect(asked.parse().expect("letters")),
            _ => panic!("an unknown row: {row}"),
        };
        match outcome {
            Ok(Capabilities::NONE) => "nothing".to_owned(),
            Ok(capabilities) => capabilities.to_string(),
            Err(denied) => denied.to_string().split(';').next().expect("a text").to_owned(),
        }
    });
}

#[test]
fn entries_print_as_they_parse() {
    for text in ["A::OWNER@:rw", "A::1000@:r", "A:G:GROUP@:rwcdtTaAo", "A:G:7@:", "A::EVERYONE@:t"] {
        assert_eq!(text.parse::<Entry>().expect("parses").to_string(), text);
    }
    for text in ["", "A", "D::OWNER@:r", "A:X:1@:r", "A::bob@:r", "A::1:r", "A::OWNER@:r:w", "A:G:OWNER@:r"] {
        assert!(text.parse::<Entry>().is_err(), "{text:?} was taken");
    }
}

#[test]
fn lists_from_outside_are_checked() {
    let entry: Entry = "A::OWNER@:r".parse().expect("parses");
    let bytes = postcard::to_vec(&vec![entry, entry]).expect("serialises");
    assert!(postcard::from_bytes::<Acl>(&bytes).is_err());
    assert!(postcard::from_bytes::<Capabilities>(&[0xff, 0xff, 0x03]).is_err());
}
